/**
 * The self-test on a host without IPv6, where IPv4 must still work, and on one that enables IPv6
 * later. Needs root.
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

test('IPv4 is tested without IPv6, and IPv6 once it is enabled', async (context) => {
  cable('eth0', peer, { v4: '10.78.0', v6: 'fd78' });
  // Applies to all current and future interfaces.
  run('sysctl -qw net.ipv6.conf.all.disable_ipv6=1');
  const server = createServer((socket) => socket.on('error', () => undefined));
  inNamespace(peer, () => server.listen(PORT));
  await once(server, 'listening');
  const virtualServers = new IpvsForwarder();
  const selfTest = new TunSelfTest({ clock: systemClock(), random: prng(5), virtualServers });
  context.after(async () => {
    server.close();
    await selfTest.close();
  });

  assert.equal(await selfTest.run({ address: '10.78.0.2', port: PORT }, way), null);
  const refused = await selfTest.run({ address: 'fd78::2', port: PORT }, way);
  assert.match(refused ?? '', /^cannot run the data-path self-test: /);
  run('sysctl -qw net.ipv6.conf.all.disable_ipv6=0');
  run('ip addr add fd78::1/64 dev eth0 nodad');
  // A link on which IPv6 was just enabled misses the first neighbor solicitation.
  run('ping -c 1 -w 20 fd78::2');

  assert.equal(await selfTest.run({ address: 'fd78::2', port: PORT }, way), null);
});
