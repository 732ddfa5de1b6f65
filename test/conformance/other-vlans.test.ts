/** Frames of VLANs for which the host has no interface. test/vm has the same with interfaces. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { systemClock } from '../../src/base/clock.ts';
import type { ClusterState } from '../../src/cluster/state/state.ts';
import { openProbeSocket } from '../../src/linux/packets/probe-socket.ts';
import { rawNow } from '../../src/linux/process/clock.ts';
import { hostLinks } from '../../src/prepare/host.ts';
import { Prober, type ProberDeps } from '../../src/services/probe/prober.ts';
import { gratuitousArp } from '../../src/vip/arp.ts';
import { addNamespace, cable, enterFreshNamespace, inNamespace } from './netns.ts';
import { tagged, testOtherVlans } from './other-vlans.ts';
import { Wire } from './wire.ts';

enterFreshNamespace();
const [peer, otherNetwork] = [addNamespace('peer'), addNamespace('other')];
cable('eth0', peer, { v4: '10.77.0', v6: 'fd77' });
cable('eth1', otherNetwork, { v4: '10.78.0', v6: 'fd78' });

const PRIORITY_5 = 5 << 13;

testOtherVlans({
  peer,
  link: 'eth0',
  elsewhere: { '02:aa:00:00:00:01': 20, '02:aa:00:00:00:02': PRIORITY_5 | 4_094 },
  onNetwork: { '02:aa:00:00:00:03': PRIORITY_5, '02:aa:00:00:00:04': null },
});

/** The outcome of the Service probe's ARP request on eth0, if only this announcement follows. */
async function serviceProbe(from: string, tag: number | null): Promise<string | undefined> {
  const address = '10.77.0.200';
  const clock = systemClock(rawNow);
  const state = {
    members: [{ id: 'holder', address: '10.77.0.2:7443', macs: [] }],
    services: { allocations: new Map([[address, { address, pool: 'lan' }]]) },
  } as unknown as ClusterState;
  // Without an address on the link, the prober accepts any ARP reply from the VIP.
  const links = hostLinks(clock).map((link) => ({ ...link, addresses: [] }));
  const places = { links, place: () => ({ interface: 'eth0', isRouted: false }) };
  const prober = new Prober({
    clock,
    rng: Math.random,
    selfId: 'self',
    state: () => state,
    places: () => places as unknown as ReturnType<ProberDeps['places']>,
    held: () => [],
    ipOf: (host) => host,
    openSocket: openProbeSocket,
  });
  const wire = inNamespace(from, () => new Wire('eth0'));
  const outcomes = prober.run([{ kind: 'arp', address, port: 0, target: 'holder' }]);
  for (const frame of gratuitousArp(address, '02:aa:00:00:00:01')) wire.send(tagged(frame, tag));
  const [outcome] = await outcomes;
  wire.close();
  prober.close();
  return outcome;
}

test('the Service probe ignores ARP replies from other VLANs and interfaces', async () => {
  assert.equal(await serviceProbe(peer, null), 'answered');
  assert.equal(await serviceProbe(peer, PRIORITY_5), 'answered');
  assert.equal(await serviceProbe(peer, 20), 'silent');
  assert.equal(await serviceProbe(otherNetwork, null), 'silent');
});
