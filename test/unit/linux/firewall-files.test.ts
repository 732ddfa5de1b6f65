/** The search for our tables in the files that a distribution loads at boot. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, relative } from 'node:path';
import { type TestContext, test } from 'node:test';
import { savedTables } from '../../../src/linux/host/firewall-files.ts';

function found(t: TestContext, files: Readonly<Record<string, string>>): string[] {
  const root = mkdtempSync(join(tmpdir(), 'holdfast-firewall-'));
  t.after(() => rmSync(root, { recursive: true }));
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text);
  }
  return savedTables(root).map(({ file, tables }) => `${relative(root, file)}: ${tables}`);
}

test("a host's own tables and comments are no finding", (t) => {
  const text =
    '# table netdev holdfast {\ntable inet filter {\n}\ntable inet holdfast_ports {\n}\n';
  assert.deepEqual(found(t, { 'etc/nftables.conf': text }), []);
});

test('included files are searched, each once', (t) => {
  const files = {
    'etc/sysconfig/nftables.conf': 'include "/etc/nftables/*.nft"\n#include "/etc/unused.nft"\n',
    'etc/nftables/main.nft': 'include "main.nft"\r\ninclude "saved/rules"\r\n',
    'etc/nftables/saved/rules':
      'table netdev holdfast {\n}\ntable arp holdfast {\n}\ntable inet holdfast_relay {\n}\n',
    'etc/unused.nft': 'table netdev holdfast {\n}\n',
  };
  assert.deepEqual(found(t, files), ['etc/nftables/saved/rules: holdfast,holdfast_relay']);
});
