/**
 * Checks the routing of translated client packets on a real kernel, with typical routes. Needs
 * root.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { detour } from '../../src/linux/host/client-routes.ts';
import { NETLINK_ROUTE } from '../../src/linux/netlink/rtnetlink.ts';
import { NetlinkSocket } from '../../src/linux/netlink/socket.ts';
import { addNamespace, cable, enterFreshNamespace, run } from './netns.ts';

enterFreshNamespace();
cable('first', addNamespace('first'), { v4: '10.77.0', v6: 'fd77' });
cable('second', addNamespace('second'), { v4: '10.78.0', v6: 'fd78' });
run('sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1');
run('ip route add default via 10.77.0.254');
run('ip route add default via fd77::254');

const socket = new NetlinkSocket(NETLINK_ROUTE);
socket.filter();
const backends = { 4: ['10.77.0.2', '10.77.0.3'], 6: ['fd77::2', 'fd77::3'] } as const;
const found = async (family: 4 | 6): Promise<string | null> =>
  detour(socket, family === 4 ? '10.78.0.100' : 'fd78::100', backends[family]);

/** The result must be the same with and without the VIP on this host. */
async function assertFound(family: 4 | 6, expected: RegExp | null): Promise<void> {
  const vip = family === 4 ? '10.78.0.100/32' : 'fd78::100/128';
  for (const what of ['without the VIP', 'with the VIP']) {
    const seen = await found(family);
    if (expected === null) assert.equal(seen, null, what);
    else assert.match(seen ?? 'nothing', expected, what);
    run(`ip addr ${what === 'with the VIP' ? 'del' : 'add'} ${vip} dev second`);
  }
}

test('destination-based routes are not reported', async () => {
  run('sysctl -qw net.ipv4.conf.all.rp_filter=1');
  for (const family of [4, 6] as const) await assertFound(family, null);
});

test('the broadcast address next to that of the host is not taken for a client', async (t) => {
  run('ip address add 10.76.0.254/24 dev first');
  t.after(() => run('ip address del 10.76.0.254/24 dev first'));
  await assertFound(4, null);
});

test('equal-cost routes are not reported', async () => {
  run('ip route add 10.99.0.0/16 nexthop via 10.77.0.254 nexthop via 10.78.0.254');
  run('ip rule add from 10.99.0.1 lookup main');
  await assertFound(4, null);
  run('ip rule del from 10.99.0.1');
});

for (const [family, from, gateway] of [
  [4, '10.78.0.0/24', '10.78.0.254'],
  [6, 'fd78::/64', 'fd78::254'],
] as const) {
  test(`a table for the VIP’s own subnet is found, IPv${family}`, async () => {
    run(`ip -${family} rule add from ${from} lookup 78`);
    await assertFound(family, null);
    run(`ip -${family} route add default via ${gateway} dev second table 78`);
    await assertFound(family, /routes by source address .* leave through first, not second/);
    run(`ip -${family} route flush table 78`);
    const office = family === 4 ? '10.200.0.0/16' : 'fd99::/48';
    run(`ip -${family} route add ${office} via ${gateway} dev second table 78`);
    await assertFound(family, /leave through first, not second/);
    run(`ip -${family} rule del from ${from}`);
    await assertFound(family, null);
  });
}

test('an interface with forwarding disabled is reported', async () => {
  run('sysctl -qw net.ipv4.conf.second.forwarding=0');
  await assertFound(4, /IP forwarding is disabled on second/);
  run('sysctl -qw net.ipv4.conf.second.forwarding=1');
  await assertFound(4, null);
});
