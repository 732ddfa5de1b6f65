/**
 * Sysctls on the real kernel: our changes are restored, and later changes by other programs are
 * kept. Needs root.
 */

import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, beforeEach, test } from 'node:test';
import { sweepHost } from '../../src/linux/cleanup.ts';
import {
  changeSetting,
  readSetting,
  rememberSettingsIn,
  restoreSettings,
} from '../../src/linux/host/sysctls.ts';
import { enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
run('ip link add eth0 type veth peer name eth1');
const folder = mkdtempSync(join(tmpdir(), 'holdfast-settings-'));
after(() => rmSync(folder, { recursive: true }));
const file = join(folder, 'settings.json');
rememberSettingsIn(file);

const announce = 'net/ipv4/conf/all/arp_announce';
const redirects = 'net/ipv4/conf/eth1/send_redirects';
const forward = 'net/ipv4/ip_forward';
/** A hardened host, one of whose links forwards all the same. */
const before: Readonly<Record<string, string>> = {
  [forward]: '0',
  'net/ipv4/conf/all/accept_redirects': '0',
  'net/ipv4/conf/eth0/forwarding': '1',
  'net/ipv4/conf/eth1/forwarding': '0',
  [redirects]: '1',
  'net/ipv6/conf/all/forwarding': '0',
  'net/ipv6/conf/eth1/accept_ra': '1',
  [announce]: '1',
};

const present = () =>
  Object.fromEntries(Object.keys(before).map((name) => [name, readSetting(name)]));
const set = (name: string, value: string): void => writeFileSync(`/proc/sys/${name}`, value);

beforeEach(() => {
  rmSync(file, { force: true });
  for (const [name, value] of Object.entries(before)) set(name, value);
});

test('the changed settings are restored', () => {
  changeSetting(redirects, '0');
  changeSetting(announce, '2');

  const { restored, failed } = sweepHost({ hostSettings: file, cache: null });

  assert.deepEqual(present(), before);
  assert.deepEqual(failed, []);
  assert.ok(restored?.includes('net.ipv4.conf.eth1.send_redirects=1'));
  assert.equal(existsSync(file), false);
  assert.deepEqual(restoreSettings(file), { restored: [], failed: [] });
});

test('a ledger that replaces a longer one is readable', () => {
  writeFileSync(file, JSON.stringify({ of: 'an earlier boot'.repeat(100), settings: {} }));
  changeSetting(announce, '2');

  assert.deepEqual(restoreSettings(file).restored, ['net.ipv4.conf.all.arp_announce=1']);
});

test('an external change is kept, and becomes the value to restore', () => {
  changeSetting(announce, '2');
  set(announce, '0');
  assert.deepEqual(restoreSettings(file).restored, []);
  assert.equal(readSetting(announce), '0');

  set(announce, '1');
  changeSetting(announce, '2');
  set(announce, '0');
  changeSetting(announce, '2');
  assert.deepEqual(restoreSettings(file).restored, ['net.ipv4.conf.all.arp_announce=0']);
});

test('a setting that was changed twice is restored to its original value', () => {
  changeSetting(announce, '0');
  changeSetting(announce, '2');

  assert.deepEqual(restoreSettings(file).restored, ['net.ipv4.conf.all.arp_announce=1']);
});

test('changes recorded before a reboot are ignored', () => {
  changeSetting(announce, '2');
  const ledger = JSON.parse(readFileSync(file, 'utf8')) as { of: string };
  writeFileSync(file, JSON.stringify({ ...ledger, of: 'another life' }));

  assert.deepEqual(restoreSettings(file).restored, []);
  assert.equal(readSetting(announce), '2');
});

for (const [program, table] of [
  ['kube-proxy', 'kube-proxy'],
  ['Docker or a CNI', 'nat'],
]) {
  test(`forwarding stays on if ${program} has started since`, (t) => {
    changeSetting(redirects, '0');
    // Version 0.13.0 has left such records.
    changeSetting('net/ipv6/conf/eth1/accept_ra', '2');
    changeSetting(forward, '1');
    set('net/ipv6/conf/all/forwarding', '1');
    changeSetting(announce, '2');
    const expected = { ...present(), [announce]: '1', [redirects]: '1' };
    run(`nft add table ip ${table}`);
    t.after(() => run('nft flush ruleset'));

    const { inUse } = sweepHost({ hostSettings: file, cache: null });

    assert.deepEqual(present(), expected);
    assert.ok(inUse?.includes('net.ipv4.ip_forward=1'));
  });
}
