/** Custom resources: which version takes effect, and how the two owners share the spec. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defaultSpec, specToDocument } from '../../../src/cluster/spec/document.ts';
import { type Resources, resourcesOf, takenBySpec } from '../../../src/cluster/spec/ownership.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { documentSchema } from '../../../src/cluster/spec/schema.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { apply } from '../../../src/cluster/state/apply.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import type { Command } from '../../../src/cluster/state/command.ts';
import { type ClusterState, emptyState } from '../../../src/cluster/state/state.ts';
import { resourceDefinitions } from '../../../src/services/resources/definitions.ts';
import { specSchemas } from '../../../src/services/resources/gen/schemas.ts';
import { type Plan, planResources } from '../../../src/services/resources/plan.ts';

type Objects = Readonly<Record<string, Record<string, unknown>>>;

const router = { address: '10.0.0.1', peerAs: 1, localAs: 2 };
const none: Resources = { pools: [], peers: [] };

function specOf(more: object): Spec {
  const spec = { vips: [{ address: '10.0.0.100' }], ...more };
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

const own = specOf({
  pools: [{ name: 'own', addresses: ['10.0.9.0/24'] }],
  bgp: { peers: [{ ...router, name: 'core', address: '10.0.0.9', hosts: ['n1'] }] },
});

function plan(pools: Objects, peers: Objects = {}, current = none, spec = own): Plan {
  const list = (objects: Objects) =>
    Object.entries(objects).map(([name, body], at) => ({ name, created: `${at}`, spec: body }));
  return planResources({
    pools: list(pools),
    peers: list(peers),
    current,
    taken: takenBySpec(spec),
    secretProblem: ({ name }) => (name === 'missing' ? 'no such Secret' : null),
  });
}

const pool = (...addresses: string[]) => ({ addresses });
const ranges = ({ resources }: Plan) => resources.pools.map((it) => `${it.name} ${it.addresses}`);
const refusals = ({ refusedPools, refusedPeers }: Plan) =>
  [...refusedPools, ...refusedPeers].map(([name, it]) => `${name} ${it.reason}: ${it.message}`);

test('the CRDs have every field of a pool', () => {
  const fields = documentSchema.shape.spec.shape.pools.unwrap().element.keyof().options;
  assert.deepEqual(['name', ...Object.keys(specSchemas.AddressPool.properties)], fields);
  assert.ok(!('passwordFile' in specSchemas.BGPPeer.properties));
  const names = resourceDefinitions().map(({ metadata }) => metadata.name);
  assert.deepEqual(names, ['addresspools.holdfast.io', 'bgppeers.holdfast.io']);
});

test('an invalid or colliding edit leaves the last good version', () => {
  const good = plan({ a: pool('10.0.1.0/24'), b: pool('10.0.2.0/24') });
  assert.equal(good.resources.pools[0]?.onQuorumLoss, 'keep');
  for (const [edit, expected] of [
    [pool('nonsense'), /^a Invalid: spec\.addresses\[0\]: must be an address/],
    [pool('10.0.0.0/24'), /^a Conflict: .* includes the control-plane VIP 10\.0\.0\.100$/],
    [pool('10.0.9.9'), /^a Conflict: .* overlaps the pool own in the spec$/],
    [pool('10.0.2.9'), /^a Conflict: .* overlaps the AddressPool b$/],
    [{ ...pool('10.0.1.0/24'), announce: 'bgp', peers: ['x'] }, /^a Invalid: .* of a BGPPeer$/],
  ] as const) {
    const next = plan({ a: edit, b: pool('10.0.2.0/24') }, {}, good.resources);
    assert.deepEqual(next.resources, good.resources);
    assert.match(refusals(next).join('\n'), expected);
  }
});

test('pools can exchange addresses, and the older of two new ones wins', () => {
  const before = plan({ a: pool('10.0.1.1'), b: pool('10.0.1.2') }).resources;
  const swapped = plan({ a: pool('10.0.1.2'), b: pool('10.0.1.1') }, {}, before);
  assert.deepEqual(ranges(swapped), ['a 10.0.1.2', 'b 10.0.1.1']);
  assert.deepEqual(ranges(plan({ z: pool('10.0.1.1'), a: pool('10.0.1.1') })), ['z 10.0.1.1']);
  assert.deepEqual(ranges(plan({ c: pool('10.0.1.1') }, {}, before)), ['c 10.0.1.1']);
});

test('a resource cannot take the name or the router of the spec, or read a file', () => {
  const result = plan(
    { own: pool('10.0.1.1') },
    {
      core: router,
      same: { ...router, address: '10.0.0.9', hosts: ['n2'] },
      file: { ...router, passwordFile: '/etc/x' },
      secret: { ...router, passwordSecret: { namespace: 'a', name: 'missing' } },
    },
  );
  assert.deepEqual(result.resources, none);
  assert.deepEqual(refusals(result).sort(), [
    'core Conflict: the peer has the name of a peer in the spec',
    'file Invalid: spec.passwordFile: use passwordSecret',
    'own Conflict: the pool has the name of a pool in the spec',
    'same Conflict: the peer has the address of a peer in the spec, 10.0.0.9',
    'secret SecretUnavailable: no such Secret',
  ]);
});

test('a BGP pool waits for its peer', () => {
  const pools = { a: { ...pool('10.0.1.1'), announce: 'bgp' } };
  assert.deepEqual(refusals(plan(pools, {}, none, specOf({}))), [
    'a Invalid: spec.announce: bgp needs a BGPPeer',
  ]);
  assert.deepEqual(ranges(plan(pools, { tor: router }, none, specOf({}))), ['a 10.0.1.1']);
});

test('neither owner overwrites the other', () => {
  const tor = { ...router, passwordSecret: { namespace: 'a', name: 'b' } };
  const { resources } = plan({ a: pool('10.0.1.0/24') }, { tor });
  const command: Command = { type: 'set-resources', ...resources };
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  const both = apply({ ...emptyState, spec: own, specRevision: 3 }, command, 5).state;
  assert.equal(both.specRevision, 3);
  const documentOf = ({ spec }: Pick<ClusterState, 'spec'>) =>
    specToDocument({ clusterName: 'c', revision: 3, spec });
  assert.deepEqual(documentOf(both), documentOf({ spec: own }));

  const set = (spec: Spec) => apply(both, { type: 'set-spec', spec, expectedRevision: 3 }, 6);
  assert.equal(set(own).state, both);
  const emptied = set(defaultSpec({ vips: [], vipPort: 1, backendPort: 1, frontends: [] })).state;
  assert.deepEqual([emptied.spec.pools, emptied.spec.bgp?.peers], Object.values(resources));
  for (const clash of [
    { pools: [{ name: 'a', addresses: ['10.0.7.1'] }] },
    { pools: [{ name: 'b', addresses: ['10.0.1.1'] }] },
    { vips: [{ address: '10.0.1.1' }] },
    { bgp: { peers: [router] } },
  ]) {
    const { state, result } = set(specOf(clash));
    assert.equal(state, both);
    assert.equal(result.ok || result.code, 'owned-by-kubernetes');
  }
  const late = apply({ ...emptyState, spec: specOf({ bgp: { peers: [router] } }) }, command, 7);
  assert.deepEqual(resourcesOf(late.state.spec), none);

  const disconnect = { type: 'set-kubernetes', connection: null, expectedId: '' } as const;
  assert.deepEqual(apply(both, disconnect, 8).state.spec, own);
});

test('a BGPPeer with graceful restart survives the log', () => {
  const peers = [{ name: 'tor', created: '', spec: { ...router, gracefulRestart: true } }];
  const input = {
    pools: [],
    peers,
    current: none,
    taken: takenBySpec(own),
    secretProblem: () => null,
  };
  const command: Command = {
    type: 'set-resources',
    ...planResources(input).resources,
  };
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
});
