/** Password files as editors save them. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { readBgpPassword } from '../../../src/config/bgp-password.ts';

test('a BGP password file gives the clean password, or an error without its content', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'holdfast-password-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'password');
  assert.throws(() => readBgpPassword(path), /does not exist/);
  for (const content of ['a b', '\ufeffa b\r\n', Buffer.from('\ufeffa b\r\n', 'utf16le')]) {
    writeFileSync(path, content);
    assert.equal(readBgpPassword(path), 'a b');
  }
  const unusual = 'a,\u00a0b\u200bc';
  writeFileSync(path, `${unusual}\n`);
  assert.equal(readBgpPassword(path), unusual);
  const message = `the password file ${path} must contain one line of 1 to 80 bytes in UTF-8`;
  for (const content of ['\n', 'a\nb', 'x'.repeat(81), Buffer.of(0x61, 0xe4)]) {
    writeFileSync(path, content);
    assert.throws(() => readBgpPassword(path), { message });
  }
});
