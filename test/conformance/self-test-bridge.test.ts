/**
 * The self-test on a host whose address is on a bridge. With br_netfilter, a DNATed frame would
 * have to leave by the port on which it arrived, which a bridge does not do. Needs root.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:net';
import { test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import { prng } from '../../src/base/prng.ts';
import { IpvsForwarder } from '../../src/linux/ipvs/forwarder.ts';
import { TunSelfTest } from '../../src/linux/packets/self-test.ts';
import {
  addNamespace,
  cable,
  enterFreshNamespace,
  forwardPackets,
  inNamespace,
  run,
} from './netns.ts';

const PORT = 6443;
const way = { kind: 'nftables', port: PORT } as const;

enterFreshNamespace();
forwardPackets();
const peer = addNamespace('backend');

test('a bridge is reported only if its frames pass through netfilter', async (context) => {
  cable('eth0', peer, { v4: '10.78.0', v6: 'fd78' });
  run('ip addr flush dev eth0');
  run('ip link add br0 type bridge forward_delay 0');
  run('ip link set eth0 master br0');
  run('ip addr add 10.78.0.1/24 dev br0');
  run('ip addr add fd78::1/64 dev br0 nodad');
  run('ip link set br0 up');
  // A link on which IPv6 was just enabled misses the first neighbor solicitation.
  run('ping -c 1 -w 20 fd78::2');
  const server = createServer((socket) => socket.on('error', () => undefined));
  inNamespace(peer, () => server.listen(PORT));
  await once(server, 'listening');
  const virtualServers = new IpvsForwarder();
  const selfTest = new TunSelfTest({ clock: systemClock(), random: prng(5), virtualServers });
  context.after(async () => {
    server.close();
    await selfTest.close();
  });
  const tried = (address: string) => selfTest.run({ address, port: PORT }, way);
  const filters = (ipv4: 0 | 1, ipv6: 0 | 1): void => {
    run(`sysctl -qw net.bridge.bridge-nf-call-iptables=${ipv4}`);
    run(`sysctl -qw net.bridge.bridge-nf-call-ip6tables=${ipv6}`);
  };

  filters(1, 0);
  assert.match((await tried('10.78.0.2')) ?? '', /^br0 passes .*bridge-nf-call-iptables/);
  assert.equal(await tried('fd78::2'), null);
  filters(0, 1);
  assert.equal(await tried('10.78.0.2'), null);
  assert.match((await tried('fd78::2')) ?? '', /^br0 passes .*bridge-nf-call-ip6tables/);
  filters(0, 0);
  run('ip link set br0 type bridge nf_call_iptables 1');
  assert.match((await tried('10.78.0.2')) ?? '', /^br0 passes /);
});
