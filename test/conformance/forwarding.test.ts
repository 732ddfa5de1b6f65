/**
 * Forwarding on a host that is no router: Holdfast's own connections pass, nothing else does, and
 * another program's forwarding is not hindered. Needs root.
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { afterEach, suite, test } from 'node:test';
import { silentLogger } from '../../src/base/log.ts';
import { sweep } from '../../src/linux/cleanup.ts';
import {
  admitServiceVips,
  checkForwarding,
  disableForwarding,
  enableForwarding,
  forwardsFor,
} from '../../src/linux/host/forwarding-sysctls.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace, run } from './netns.ts';

enterFreshNamespace();
const [client, inner] = [addNamespace('client'), addNamespace('inner')];
cable('lan', client, { v4: '10.78.0', v6: 'fd78' });
cable('private', inner, { v4: '10.79.0', v6: 'fd79' });
for (const [namespace, subnet] of [
  [client, 78],
  [inner, 79],
] as const) {
  inNamespace(namespace, () => {
    run(`ip route add default via 10.${subnet}.0.1`);
    run(`ip route add default via fd${subnet}::1`);
  });
}

const families = [
  { family: 4, ip: 'ip', vip: '10.80.0.1', other: '10.80.0.2', target: '10.79.0.2' },
  { family: 6, ip: 'ip6', vip: 'fd80::1', other: 'fd80::2', target: 'fd79::2' },
] as const;
const globals = { 4: 'net.ipv4.ip_forward', 6: 'net.ipv6.conf.all.forwarding' } as const;

const settings = (): string => run('sysctl -a -r ^net[.]ipv[46].*[._]forward(ing)?$');
const pristine = settings();

function echoRequests(namespace: string): number {
  const counters = inNamespace(namespace, () => run('nstat -asz IcmpInEchos Icmp6InEchos'));
  return [...counters.matchAll(/Echos +(\d+)/g)].reduce((sum, [, count]) => sum + Number(count), 0);
}

/** Whether the client's ping gets a reply. It waits long only if a reply is expected. */
function ping(address: string, seconds: number): boolean {
  const args = ['-c', '1', '-i', '0.2', '-w', String(seconds), address];
  return inNamespace(client, () => spawnSync('ping', args)).status === 0;
}

function assertPasses(address: string): void {
  assert.ok(ping(address, 30), `no reply from ${address}`);
}

/** Counts at the target, because a packet that gets no reply has leaked all the same. */
function assertBlocked(address: string): void {
  const before = echoRequests(inner);
  ping(address, 1);
  assert.equal(echoRequests(inner), before, `a packet for ${address} was forwarded`);
}

afterEach(async () => {
  await disableForwarding();
  run('nft flush ruleset');
  run(`sysctl -qw ${globals[4]}=0 ${globals[6]}=0`);
});

for (const { family, ip, vip, other, target } of families) {
  const translate = (address: string): void => {
    run(`nft add table ${ip} nat`);
    run(`nft add chain ${ip} nat arriving { type nat hook prerouting priority 0 ; }`);
    run(`nft add rule ${ip} nat arriving ${ip} daddr ${address} dnat to ${target}`);
  };

  suite(`IPv${family}`, () => {
    test('only the translated connections to our addresses are forwarded', async () => {
      translate(vip);
      translate(other);
      await enableForwarding([vip, target], silentLogger);

      assertPasses(vip);
      assertBlocked(target);
      assertBlocked(other);
      assert.equal(forwardsFor(family), 'holdfast');
      assert.equal(run(`sysctl -n ${globals[4]}`), '0\n');
    });

    test('a Service VIP is forwarded for as long as it exists', async () => {
      translate(other);
      await enableForwarding([vip], silentLogger);
      await admitServiceVips(() => [other], silentLogger);
      assertPasses(other);
      assertBlocked(target);

      await admitServiceVips(() => [], silentLogger);
      assertBlocked(other);
    });

    test('the filter goes when another program enables forwarding, and returns', async () => {
      translate(vip);
      await enableForwarding([vip], silentLogger);
      run(`sysctl -qw ${globals[family]}=1`);
      await checkForwarding(silentLogger);
      assertPasses(target);
      assert.equal(forwardsFor(family), 'all');
      assert.doesNotMatch(run('nft list tables'), /holdfast/);

      run(`sysctl -qw ${globals[family]}=0`);
      await checkForwarding(silentLogger);
      assertPasses(vip);
      assertBlocked(target);
    });

    test('the filter is restored after a firewall reload', async () => {
      await enableForwarding([vip], silentLogger);
      run('nft flush ruleset');
      await checkForwarding(silentLogger);
      assertBlocked(target);
    });

    test('forwarding ends if the filter cannot be restored', async (t) => {
      await enableForwarding([vip], silentLogger);
      run('nft flush ruleset');
      const { PATH } = process.env;
      t.after(() => Object.assign(process.env, { PATH }));
      process.env.PATH = '/nonexistent';
      await assert.rejects(checkForwarding(silentLogger));
      process.env.PATH = PATH;
      assert.equal(settings(), pristine);
    });

    test('cleanup undoes what a killed agent has left', async () => {
      await enableForwarding([vip], silentLogger);
      assert.deepEqual(sweep(), ['nft table inet holdfast_transit']);
      assert.equal(settings(), pristine);
      assert.equal(forwardsFor(family), 'none');
    });

    test('cleanup keeps the forwarding that another program has enabled since', async () => {
      await enableForwarding([vip], silentLogger);
      run(`sysctl -qw ${globals[family]}=1`);
      sweep();
      assertPasses(target);
    });
  });
}

test('interfaces that forward IPv4 by their own setting go on doing so', async (t) => {
  const set = (value: number): string =>
    run(
      `sysctl -qw net.ipv4.conf.lan.forwarding=${value} net.ipv4.conf.private.forwarding=${value}`,
    );
  t.after(() => set(0));
  await enableForwarding(['10.80.0.1'], silentLogger);
  set(1);
  await checkForwarding(silentLogger);
  assertPasses('10.79.0.2');
  await disableForwarding();
  assertPasses('10.79.0.2');
});

test('a saved copy of the filter is removed from a host that needs none', async () => {
  run('nft add table inet holdfast_transit');
  await checkForwarding(silentLogger);
  assert.doesNotMatch(run('nft list tables'), /holdfast/);
});

test('a bridge with br_netfilter still switches frames, but routes none', async () => {
  const guests = [addNamespace('guest1'), addNamespace('guest2')] as const;
  run('ip link add br0 type bridge nf_call_iptables 1 nf_call_ip6tables 1');
  for (const [at, guest] of guests.entries()) {
    cable(`port${at}`, guest, { v4: `10.81.${at}`, v6: `fd81:${at}` });
    run(`ip link set port${at} master br0`);
    inNamespace(guest, () => {
      run(`ip addr add 10.82.0.${at + 2}/24 dev eth0`);
      run(`ip addr add fd82::${at + 2}/64 dev eth0 nodad`);
    });
  }
  run('ip addr add 10.82.0.1/24 dev br0');
  run('ip link set br0 up');
  await enableForwarding(['10.80.0.1', 'fd80::1'], silentLogger);

  inNamespace(guests[0], () => {
    for (const address of ['10.82.0.3', 'fd82::3']) run(`ping -c 1 -w 30 ${address}`);
    run('ip route add 10.82.0.3/32 via 10.82.0.1');
    assert.throws(() => run('ping -c 1 -w 1 10.82.0.3'));
  });
});
