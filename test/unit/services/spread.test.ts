/** Which Services are spread, over which nodes, and with which weights. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import { noServices, type SetAllocations } from '../../../src/cluster/state/services.ts';
import { spreadNodes } from '../../../src/cluster/state/spread.ts';
import { emptyState, type Member } from '../../../src/cluster/state/state.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode, summarizeSlice } from '../../../src/services/controller/topology.ts';
import { SlotTables } from '../../../src/services/holder/spread-slots.ts';
import { Segment, type SegmentHost } from './segment.ts';

const pool = { name: 'p', addresses: ['10.0.0.200/30'], namespaces: [], autoAssign: true };
const ids = ['a', 'b'];
const members = ids.map((id) => ({ id }) as Member);

/** The command for an annotated Service with two endpoints on `a` and one on `b`. */
function allocate(policy: string, more: Partial<ControllerConfig> = {}): SetAllocations {
  const metadata = { name: 'web', namespace: 'x', annotations: { 'holdfast/spread': 'True' } };
  const spec = { type: 'LoadBalancer', externalTrafficPolicy: policy, ports: [{ port: 80 }] };
  const service = summarizeService({ metadata, spec }, { loadBalancerClass: '', isDefault: true });
  const slice = summarizeSlice({
    metadata: { namespace: 'x', labels: { 'kubernetes.io/service-name': 'web' } },
    addressType: 'IPv4',
    endpoints: [...'aab'].map((nodeName) => ({ addresses: [], nodeName })),
  });
  const config = {
    connection: { apiServers: [], nonMemberNodes: [] },
    members: ids.map((id, at) => ({ id, name: id, address: `10.0.0.${at + 1}` })),
    pools: [pool],
    vips: [],
    backends: [],
    findings: noFindings,
    format: 9,
    ...more,
  } as unknown as ControllerConfig;
  const { changes } = reconcile(config, new Map(), {
    services: [defined(service, 'a Service')],
    nodes: ids.map((name) => summarizeNode({ metadata: { name } })),
    slices: [defined(slice, 'a slice')],
  });
  const commands = changes.filter((it) => it.type === 'set-allocations');
  return defined(
    commands.find(({ put }) => put.length > 0),
    'an allocation',
  );
}

test('a Local Service is spread by its endpoints, but not with BGP', () => {
  const command = allocate('Local');
  assert.deepEqual(command.put[0]?.spread?.nodes, [
    { id: 'a', endpoints: 2 },
    { id: 'b', endpoints: 1 },
  ]);
  const routed: PoolSpec = { ...pool, interface: null, announce: 'bgp' };
  const others = [allocate('Cluster'), allocate('Local', { pools: [routed] })];
  for (const { put } of others) assert.equal(put[0]?.spread, undefined);
});

test('a labeled node is left out only while another remains', () => {
  const vip = defined(allocate('Local').put[0], 'a VIP');
  const state = { ...emptyState, members, services: { ...noServices, excludedIds: ['a'] } };
  const used = (silent: string): string[] =>
    spreadNodes(state, vip, (id) => id === silent).flatMap((it) => (it.reason ? [] : it.id));
  assert.deepEqual([used(''), used('b')], [['b'], ['a']]);
});

test('a cordoned node is left out while another remains, unless that would move a client', () => {
  const vip = defined(allocate('Local').put[0], 'a VIP');
  const kubernetes = { memberNodes: [{ id: 'a', node: 'a', state: 'cordoned' }] };
  const state = { ...emptyState, members, kubernetes } as unknown as typeof emptyState;
  const used = (of: typeof vip, silent = ''): string =>
    `${spreadNodes(state, of, (id) => id === silent).flatMap((it) => (it.reason ? [] : it.id))}`;
  const udp = { ...vip, services: [{ key: '', uid: '', ports: [{ protocol: 'udp', port: 53 }] }] };
  const sticky = { ...vip, spread: { nodes: vip.spread?.nodes ?? [], hasAffinity: true } };
  assert.deepEqual([used(vip), used(vip, 'b'), used(udp), used(sticky)], ['b', 'a', 'a,b', 'a,b']);
});

test("slots follow the weights, and a node's departure moves only its own", () => {
  const nodes = [...'abcd'].map((id, at) => ({ id, endpoints: at + 1 }));
  const before = new SlotTables(2_048).of(nodes);
  for (const [at, { endpoints }] of nodes.entries()) {
    const share = before.filter((it) => it === at).length / before.length;
    assert.ok(Math.abs(share - endpoints / 10) < 0.03, `${share}`);
  }
  const after = new SlotTables(2_048).of(nodes.slice(0, 3));
  assert.ok(before.every((node, slot) => node === 3 || after[slot] === node));
});

test('cached routes expire only if another member may get SYNs, or was gone', async () => {
  const vip = '10.0.1.1';
  const segment = new Segment();
  const { hosts } = segment.addCluster(3, { vips: [vip], isSpread: true });
  const [holder, other] = hosts as [SegmentHost, SegmentHost];
  const epoch = (): number => defined(holder.responder.spreads.plans.get(vip), 'a plan').epoch;
  const expires = async (change: () => unknown): Promise<boolean> => {
    const before = epoch();
    change();
    await segment.run(5_000);
    return epoch() !== before;
  };
  const plug = (isPlugged: boolean) => () => Object.assign(other, { isPlugged });
  await segment.run(5_000);
  assert.equal(await expires(plug(false)), false, 'a partition, with a grant');
  assert.equal(await expires(plug(true)), true, 'it may have rebooted');
  const loseQuorum = () => hosts.map((host) => Object.assign(host, { hasGrant: false }));
  assert.equal(await expires(loseQuorum), false, 'no grant, but all members are heard');
  assert.equal(await expires(plug(false)), true, 'a partition, without a grant');
  assert.equal(await expires(() => undefined), false, 'the same partition');
  const claim = () => holder.responder.hear({ address: vip, mac: other.mac }, segment.clock.now());
  assert.equal(await expires(claim), true, 'the holder has yielded');
});
