/** IP forwarding on the real kernel: which sysctl NAT lacks. Needs root. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, beforeEach, test } from 'node:test';
import { atOnce } from '../../src/base/slices.ts';
import { HostForwarding } from '../../src/linux/host/ip-forwarding.ts';
import { rememberSettingsIn } from '../../src/linux/host/sysctls.ts';
import { addNamespace, cable, enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
cable('lan', addNamespace('client'), { v4: '10.78.0', v6: 'fd78' });
cable('back.7', addNamespace('backend'), { v4: '10.79.0', v6: 'fd79' });
cable('other', addNamespace('other'), { v4: '10.80.0', v6: 'fd80' });
const folder = mkdtempSync(join(tmpdir(), 'holdfast-forwarding-'));
after(() => rmSync(folder, { recursive: true }));
const ledger = join(folder, 'settings.json');
rememberSettingsIn(ledger);

const set = (...settings: readonly string[]): string => run(`sysctl -qw ${settings.join(' ')}`);
const get = (name: string): string => run(`sysctl -n ${name}`).trim();

beforeEach(() => {
  rmSync(ledger, { force: true });
  for (const value of [1, 0]) {
    set(`net.ipv4.ip_forward=${value}`, `net.ipv6.conf.all.forwarding=${value}`);
  }
});

for (const { sysctl, vip, own, remote } of [
  { sysctl: 'net.ipv4.ip_forward', vip: '10.78.0.9', own: '10.79.0.1', remote: '10.79.0.2' },
  { sysctl: 'net.ipv6.conf.all.forwarding', vip: 'fd78::9', own: 'fd79::1', remote: 'fd79::2' },
]) {
  test(`only a backend on another host needs ${sysctl}, whose changes are noticed`, () => {
    const host = new HostForwarding();
    const both = [{ address: own }, { address: remote }];
    assert.equal(host.missingSysctl(vip, [{ address: own }]), null);
    assert.equal(host.missingSysctl(vip, both), sysctl);
    assert.equal(host.refresh(), false);
    run(`ip route add local ${remote} dev lo`);
    assert.deepEqual([host.refresh(), host.missingSysctl(vip, both)], [true, null]);
    run(`ip route del local ${remote} dev lo`);
    assert.deepEqual([host.refresh(), host.missingSysctl(vip, both)], [true, sysctl]);

    set(`${sysctl}=1`);
    assert.equal(host.refresh(), true);
    assert.equal(host.missingSysctl(vip, both), null);
    assert.equal(host.refresh(), false);

    set(`${sysctl}=0`);
    assert.equal(host.refresh(), true);
    assert.equal(host.missingSysctl(vip, both), sysctl);
  });
}

test('IPv4 forwarding must be on for the interfaces of the VIP and the backends', () => {
  const host = new HostForwarding();
  const missing = (): string | null => host.missingSysctl('10.78.0.9', [{ address: '10.79.0.2' }]);
  set('net.ipv4.ip_forward=1');
  assert.equal(missing(), null);
  set('net.ipv4.conf.other.forwarding=0');
  assert.deepEqual([host.refresh(), missing()], [false, null]);
  for (const name of ['net.ipv4.conf.back/7.forwarding', 'net.ipv4.conf.lan.forwarding']) {
    set(`${name}=0`);
    assert.deepEqual([host.refresh(), missing()], [true, name]);
  }
});

test('redirects are stopped only toward the backends, on a host that forwards', () => {
  const backend = { name: 'b', address: '10.79.0.2', port: 80, weight: 1 };
  const redirectsAfterwards = (): readonly string[] => {
    atOnce(
      new HostForwarding().stopRedirects([{ backends: [{ ...backend, mode: 'masquerade' }] }]),
    );
    return ['all', 'back/7', 'other'].map((link) => get(`net.ipv4.conf.${link}.send_redirects`));
  };
  assert.deepEqual(redirectsAfterwards(), ['1', '1', '1']);
  set('net.ipv4.ip_forward=1');
  assert.deepEqual(redirectsAfterwards(), ['0', '0', '1']);
});
