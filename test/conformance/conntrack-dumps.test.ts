/** The number of dumps that list several VIPs, for which a failover can wait. Needs root. */
import assert from 'node:assert/strict';
import { createSocket } from 'node:dgram';
import { writeFileSync } from 'node:fs';
import { after, type TestContext, test } from 'node:test';
import { Conntrack } from '../../src/linux/netlink/conntrack.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import { enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
run('ip link set lo up');
run('ip route add local fd77::/64 dev lo');
run('nft table inet t { chain c { type filter hook output priority 0; ct state new; }; }');
// By default, entries would expire while a slow machine is still adding the others.
writeFileSync('/proc/sys/net/netfilter/nf_conntrack_udp_timeout', '3600');
const conntrack = new Conntrack();
after(() => conntrack.close());

async function addEntries(address: string, count: number): Promise<void> {
  await using socket = createSocket(address.includes(':') ? 'udp6' : 'udp4');
  for (let port = 1; port <= count; port++) {
    await new Promise((resolve) => socket.send('x', port, address, resolve));
  }
}

/** Checks that each of three VIPs gets only its own entry. */
async function countDumps(t: TestContext, prefix: string, otherEntries: number): Promise<number> {
  const vips = [1, 2, 3].map((it) => `${prefix}${it}`);
  await addEntries(`${prefix}9`, otherEntries);
  for (const vip of vips) await addEntries(vip, 1);
  const { mock } = t.mock.method(NetlinkSocket.prototype, 'dumpInTurns');
  const check = async (vip: string): Promise<void> => {
    const found: string[] = [];
    await conntrack.to(vip, 'udp', ({ to }) => found.push(to.address));
    assert.deepEqual(found, [vip]);
  };
  await Promise.all(vips.map(check));
  return mock.callCount();
}

test('VIPs share one dump of a small table', async (t) => {
  assert.equal(await countDumps(t, '127.0.1.', 100), 1);
});

test('the kernel filters a large table for each IPv4 VIP', async (t) => {
  assert.equal(await countDumps(t, '127.0.2.', 10_000), 3);
});

test('IPv6 VIPs, for which the kernel cannot filter, always share one dump', async (t) => {
  assert.equal(await countDumps(t, 'fd77::', 10_000), 1);
});
