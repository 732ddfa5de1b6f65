/** Peers that select Nodes, and aggregated routes: the spec, the controller and the UPDATEs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { aggregateOf } from '../../../src/cluster/spec/aggregation.ts';
import { needsConfirmation } from '../../../src/cluster/spec/diff.ts';
import { specBody } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { peersOf } from '../../../src/cluster/spec/routing.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { unsafeAggregates } from '../../../src/routing/agent/aggregates.ts';
import { encodeWithdrawals } from '../../../src/routing/bgp/updates.ts';
import { peerHostsOf } from '../../../src/services/controller/peer-hosts.ts';
import { summarizeNode, Topology } from '../../../src/services/controller/topology.ts';

const peer = { address: 'gateway', localAs: 1, peerAs: 2 };
const rack = (name: string): object => ({ nodeSelectors: [{ matchLabels: { rack: name } }] });
const aggregated = { announce: 'bgp', ecmp: true, aggregationLength: 28 };

function parse(spec: object): Spec {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [], ...spec } };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

function withPeers(...peers: object[]): object {
  return { bgp: { peers: peers.map((it) => ({ ...peer, ...it })) } };
}

function withPool(fields: object, rest: object = withPeers({})): Spec {
  return parse({ ...rest, pools: [{ name: 'p', addresses: ['10.1.0.0/27'], ...fields }] });
}

test('the fields survive the log and `get spec`', () => {
  const spec = withPool({ ...aggregated, aggregationLengthV6: 64 }, withPeers(rack('a')));
  const command = { type: 'set-spec', spec, expectedRevision: null } as const;
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  assert.deepEqual(parse(specBody(spec)), spec);
});

test('a member gets the peers that name it or match its Node, one per address', () => {
  const spec = parse(
    withPeers(
      { name: 'a', ...rack('a'), hosts: ['n3'] },
      {
        name: 'labeled',
        nodeSelectors: [{ matchExpressions: [{ key: 'rack', operator: 'Exists' }] }],
      },
      { name: 'all', address: '10.0.0.1' },
    ),
  );
  const members = ['n1', 'n2', 'n3', 'n4'].map((name) => ({
    id: `id-${name}`,
    name,
    address: '',
    isBackend: false,
  }));
  const nodes = Object.entries({ n1: 'a', n2: 'b' }).map(([name, label]) =>
    summarizeNode({ metadata: { name, labels: { rack: label } } }),
  );
  const resources = { peers: spec.bgp?.peers ?? [], sessions: [] };
  const selected = peerHostsOf({ members, resources }, new Topology(members, nodes, []));
  assert.deepEqual(
    members.map(({ name }) =>
      peersOf(spec, name, selected)
        .map((it) => it.name)
        .join(),
    ),
    ['a,all', 'labeled,all', 'a,all', 'all'],
  );
});

test('peers that cannot work are refused', () => {
  const vips = [{ address: '10.9.0.1', announce: 'bgp' }];
  assert.throws(() => parse({ vips, ...withPeers(rack('a')) }), /works without Kubernetes/);
  parse({ vips, ...withPeers({ ...rack('a'), hosts: ['n1'] }) });
  assert.throws(() => parse(withPeers(rack('a'), rack('a'))), /already connects a host/);
  assert.throws(() => parse(withPeers({}, rack('a'))), /already connects a host/);
  assert.throws(() => parse(withPeers({ ...rack('a'), routerId: '1.1.1.1' })), /use hosts/);
});

test('an aggregate that would attract traffic to the wrong node is refused', () => {
  const refusals = [
    [{ ecmp: false }, /needs ecmp/],
    [{ announce: 'route' }, /needs announce: bgp/],
    [{ shared: 'standby' }, /contradicts shared,/],
    [{ aggregationLength: 26 }, /cover addresses outside it/],
    [{ addresses: ['10.1.0.1-10.1.0.31'] }, /cover addresses outside it/],
    [{ addresses: ['fd00::/120'], aggregationLengthV6: 64 }, /V6: .* outside it/],
  ] as const;
  for (const [fields, why] of refusals)
    assert.throws(() => withPool({ ...aggregated, ...fields }), why);
  const vips = [{ address: '10.1.0.9' }];
  assert.throws(
    () => withPool(aggregated, { ...withPeers({}), vips }),
    /control-plane VIP 10.1.0.9/,
  );
});

test('aggregating a pool, or no longer announcing it, needs confirmation', () => {
  assert.match(`${needsConfirmation(withPool({}), withPool(aggregated))}`, /could lose/);
  assert.match(`${needsConfirmation(withPool({}), withPool({ interface: 'none' }))}`, /no longer/);
});

test('a member withholds only the aggregate with a VIP that it may drop', () => {
  const spec = withPool(aggregated);
  const vip = (address: string, localMembers: string[] | null): [string, Allocation] => [
    address,
    { address, pool: 'p', services: [], sharingKey: '', localMembers },
  ];
  const allocations = new Map([vip('10.1.0.1', null), vip('10.1.0.17', ['n2'])]);
  const failure = { id: 'n1', pool: 'p', isIpv6: false, kind: 'syn', isGeneral: false } as const;
  const probes = { failures: [{ ...failure, addresses: ['10.1.0.1'] }], silent: [] };
  const services = { ...noServices, allocations, probes };
  assert.deepEqual(
    [...unsafeAggregates({ spec, services, members: [] }, 'n1')],
    ['10.1.0.0/28', '10.1.0.16/28'],
  );
  assert.deepEqual([...unsafeAggregates({ spec, services, members: [] }, 'n2')], ['10.1.0.16/28']);
  assert.equal(aggregateOf({ aggregationLength: 28 }, 'fd00::1'), null);
});

test('a prefix is encoded in as many bytes as its length needs', () => {
  const [message] = encodeWithdrawals(['10.1.0.0/17', '10.2.0.1', '11.0.0.0/8'], 4);
  assert.equal(message?.subarray(19).toString('hex'), '000b110a0100200a020001080b0000');
});
