/**
 * IP forwarding on the real kernel: which sysctl NAT lacks, and the removal of what version 0.14.0
 * has left. Needs root.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, beforeEach, suite, test } from 'node:test';
import { atOnce } from '../../src/base/slices.ts';
import { sweep, sweepBeforeAgent } from '../../src/linux/cleanup.ts';
import { HostForwarding } from '../../src/linux/host/ip-forwarding.ts';
import { changeSetting, rememberSettingsIn } from '../../src/linux/host/sysctls.ts';
import { restoreWatchedTables } from '../../src/linux/nftables/watched-tables.ts';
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
const settings = (): string => run('sysctl -a -r ^net[.]ipv[46].*([._]forward(ing)?|accept_ra)$');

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

suite('after a killed agent of 0.14.0', () => {
  const links = ['default', 'lo', 'lan', 'back.7', 'other'];
  const acceptRa = (link: string): string => get(`net/ipv6/conf/${link}/accept_ra`);

  function leaveAsKilled(): void {
    run('nft add table inet holdfast_transit');
    for (const link of links.filter((each) => acceptRa(each) === '1')) {
      changeSetting(`net/ipv6/conf/${link}/accept_ra`, '2');
    }
    const own = links.map((link) => `net/ipv6/conf/${link}/forwarding`);
    const before = own.map((name) => `${name}=${get(name)}`);
    set('net.ipv6.conf.all.forwarding=7443', ...before, 'net.ipv4.conf.lan.forwarding=7443');
  }

  test("the next agent leaves only the administrator's settings", (t) => {
    set('net.ipv4.conf.other.forwarding=1', 'net.ipv6.conf.other.forwarding=1');
    set('net.ipv6.conf.lan.accept_ra=2');
    t.after(() => set('net.ipv6.conf.lan.accept_ra=1'));
    const pristine = settings();
    leaveAsKilled();
    sweepBeforeAgent();
    assert.equal(settings(), pristine);
    assert.equal(run('nft list tables'), '');

    set('net.ipv6.conf.other.accept_ra=2');
    t.after(() => set('net.ipv6.conf.other.accept_ra=1'));
    sweepBeforeAgent();
    assert.equal(acceptRa('other'), '2', 'a later change is not taken for the old one');
  });

  test('cleanup turns its forwarding off', () => {
    leaveAsKilled();
    assert.deepEqual(sweep(), ['nft table inet holdfast_transit']);
    assert.doesNotMatch(settings(), /7443/);
    sweepBeforeAgent();
  });

  test("a CNI's forwarding stays, and so does accept_ra=2 where the host needs it", (t) => {
    leaveAsKilled();
    set('net.ipv4.ip_forward=1', 'net.ipv6.conf.all.forwarding=1');
    run('ip route add default via fd78::2 proto ra');
    run('ip addr add fd81::1/64 dev other nodad valid_lft 600 preferred_lft 600');
    run('ip link add pod type veth peer name pod-peer');
    t.after(() => run('ip link del pod'));
    assert.equal(acceptRa('pod'), '2');

    sweepBeforeAgent();

    const values = Object.fromEntries([...links, 'pod'].map((link) => [link, acceptRa(link)]));
    assert.deepEqual(values, {
      default: '1',
      lo: '1',
      lan: '2',
      'back.7': '1',
      other: '2',
      pod: '1',
    });
    for (const name of [
      'ipv4.ip_forward',
      'ipv4.conf.lan.forwarding',
      'ipv6.conf.all.forwarding',
    ]) {
      assert.equal(get(`net.${name}`), '1');
    }
  });

  test('its table is removed again after a saved ruleset was loaded', async () => {
    sweepBeforeAgent();
    run('nft add table inet holdfast_transit');
    await restoreWatchedTables();
    assert.equal(run('nft list tables'), '');
  });
});
