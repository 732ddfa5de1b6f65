/** What a prober concludes from the MAC address that a reply comes from. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ProbeOutcome } from '../../../src/cluster/service-probes.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import {
  decodePacket,
  encodeSegment,
  TcpFlag,
} from '../../../src/linux/packets/self-test-packets.ts';
import { Prober, type ProberDeps } from '../../../src/services/probe/prober.ts';
import { parseMac } from '../../../src/vip/arp.ts';
import { VirtualClock } from '../cluster/cluster.ts';

const vip = '10.9.0.200';
const [ownMac, targetMac, holderMac] = [
  '02:00:00:00:00:01',
  '02:00:00:00:00:02',
  '02:00:00:00:00:03',
];

/** The prober is 10.0.0.1/24 on eth0, and the pool is on eth1. */
async function outcomeOf(
  replyMac: string,
  targetIp: string,
  poolLinkAddresses: readonly string[] = [],
): Promise<ProbeOutcome | undefined> {
  const services = [{ key: 'default/web', ports: [{ protocol: 'tcp', port: 80 }] }];
  const state = {
    ...emptyState,
    members: [
      { id: 'self', address: '10.0.0.1:7443', macs: [ownMac] },
      { id: 'target', address: `${targetIp}:7443`, macs: [targetMac] },
      { id: 'holder', address: '10.0.0.3:7443', macs: [holderMac] },
    ],
    services: {
      allocations: new Map([[vip, { address: vip, pool: 'lan', services, spread: { nodes: [] } }]]),
      assignments: new Map([[vip, { owner: 'holder' }]]),
    },
  } as unknown as ClusterState;
  const links = [['10.0.0.1'], poolLinkAddresses].map((addresses, index) => ({
    name: `eth${index}`,
    index,
    mac: ownMac,
    up: true,
    addresses: addresses.map((address) => ({ address, prefixLength: 24 })),
  }));
  const places = { links, place: () => ({ interface: 'eth1', isRouted: false }) };
  const replies: { frame: Uint8Array; interfaceIndex: number }[] = [];
  const send = (interfaceIndex: number, frame: Uint8Array): boolean => {
    const syn = decodePacket(Buffer.from(frame).subarray(14));
    assert.ok(syn !== null && syn !== 'unreachable');
    const flow = { from: syn.to, to: syn.from, fromPort: syn.toPort, toPort: syn.fromPort };
    const flags = TcpFlag.syn | TcpFlag.ack;
    const packet = encodeSegment({ ...flow, flags, sequence: 0, acknowledges: 0 }, 64);
    const header = [parseMac(ownMac), parseMac(replyMac), frame.subarray(12, 14)];
    replies.push({ frame: Buffer.concat([...header, packet]), interfaceIndex });
    return true;
  };
  const clock = new VirtualClock();
  const prober = new Prober({
    clock,
    rng: () => 0,
    selfId: 'self',
    state: () => state,
    places: () => places as unknown as ReturnType<ProberDeps['places']>,
    held: () => [],
    ipOf: (host) => host,
    openSocket: () => ({ send, receive: () => replies.splice(0), close: () => undefined }),
  });
  const outcomes = prober.run([{ kind: 'syn', address: vip, port: 80, target: 'target' }]);
  await clock.advance(1_000);
  return (await outcomes)[0];
}

test("a reply from the holder's MAC is relayed if the target is a neighbor", async () => {
  assert.equal(await outcomeOf(targetMac, '10.0.0.2'), 'answered');
  assert.equal(await outcomeOf(holderMac, '10.0.0.2'), 'relayed');
  assert.equal(await outcomeOf(holderMac, '10.1.0.2', ['10.9.0.1']), 'relayed');
});

test('the holder of a spread VIP may be the router to a target in another subnet', async () => {
  assert.equal(await outcomeOf(holderMac, '10.1.0.2'), 'unknown');
});
