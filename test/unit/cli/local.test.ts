/** `holdfast local` and its tokens, with valid and invalid input. */
import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { Command } from 'commander';
import { OperatingError } from '../../../src/base/errors.ts';
import { requirePlatform } from '../../../src/cli/platform.ts';
import type { CreateTokenRequest } from '../../../src/cluster/operations.ts';
import { localPathsFor } from '../../../src/config/paths.ts';
import { readSettings } from '../../../src/local-proxy/settings.ts';
import { command } from './world.ts';

const caHash = `sha256:${'a'.repeat(64)}`;
const joinToken = 'abcdef.0123456789abcdef';
const token = `local-${joinToken}`;

function folder(t: TestContext): string {
  const made = mkdtempSync(join(tmpdir(), 'holdfast-local-'));
  t.after(() => rmSync(made, { recursive: true }));
  return made;
}

test('token create --local creates a ten-year token that cannot join', async () => {
  const created = { token, id: 'local-abcdef', expires: '', caHash, joinCommand: 'holdfast …' };
  const agent = { createToken: async () => created };
  const { code, asked } = await command(['token', 'create', '--local'], { agent });
  const [[, request] = []] = asked;

  assert.equal(code, 0);
  const { token: made, ttlMs, uses } = request as CreateTokenRequest;
  assert.match(made ?? '', /^local-[a-z0-9]{6}\.[a-z0-9]{16}$/);
  assert.deepEqual([ttlMs, uses], [87_600 * 3_600_000, null]);
});

for (const { what, hash = caHash, args, status, says } of [
  { what: 'no token', args: [], status: 2, says: /a token is needed/ },
  { what: 'half a hash', hash: 'abc', args: ['--token', token], status: 2, says: /64 hexadecimal/ },
  { what: 'port 0', args: ['--token', token, '--port', '0'], status: 2, says: /--port must/ },
  { what: 'a join token', args: ['--token', joinToken], status: 1, says: /create --local/ },
  { what: 'no member there', args: ['--token', token], status: 1, says: /no member answers at/ },
]) {
  test(`local join with ${what} fails in one line and writes nothing`, async (t) => {
    const dir = folder(t);
    const words = ['local', 'join', '127.0.0.1:1', '--ca-hash', hash, ...args, '--data-dir', dir];
    const { code, err } = await command(words);

    assert.equal(code, status, err);
    assert.match(err, says);
    assert.match(err, /^holdfast: [^\n]+\n$/);
    assert.deepEqual(readdirSync(dir), []);
  });
}

test('the printed join command also works where the VIP cannot be caught', (t) => {
  const join = new Command('holdfast').command('local').command('join');
  join.setOptionValue('catchVip', true);
  const warnings: string[] = [];
  const { mock } = t.mock.property(process, 'platform', 'win32');
  try {
    requirePlatform(join, { err: (text) => void warnings.push(text) });
  } finally {
    mock.restore();
  }

  assert.equal(join.getOptionValue('catchVip'), false);
  assert.match(warnings.join(), /^warning: .*--catch-vip.*127\.0\.0\.1/);
});

test('status, run and leave say what is missing', async (t) => {
  const dir = ['--data-dir', folder(t)];
  assert.match((await command(['local', 'status', ...dir])).err, /the local proxy is not running/);
  assert.match((await command(['local', 'run', ...dir])).err, /token create --local/);
  assert.match((await command(['local', 'leave', ...dir])).out, /nothing to remove/);
});

test('settings are read as editors save them, and mistakes in them are named', async (t) => {
  const paths = localPathsFor(folder(t));
  const settings = { members: ['n1:7443'], token, caHash, ports: [6443], catchVip: true };
  const lines = JSON.stringify(settings, null, 2).replaceAll('\n', '\r\n');
  writeFileSync(paths.settings, `\ufeff${lines}\r\n\r\n`);
  assert.deepEqual(await readSettings(paths), settings);

  for (const [text, says] of [
    ['', /members/],
    [JSON.stringify({ ...settings, token: 1 }), /token/],
    [JSON.stringify({ ...settings, ports: [] }), /ports/],
  ] as const) {
    writeFileSync(paths.settings, text);
    await assert.rejects(readSettings(paths), (error) => {
      assert.ok(error instanceof OperatingError);
      assert.match(error.line, says);
      return true;
    });
  }
});
