/** Routed VIPs in the spec and in the replicated state. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { routingRequest, withPeers } from '../../../src/cli-common/routing-flags.ts';
import { ecmpVipsOf, revokeEcmp } from '../../../src/cluster/grants/ecmp.ts';
import { sameSpec } from '../../../src/cluster/spec/diff.ts';
import { specBody } from '../../../src/cluster/spec/document.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';

const address = '10.9.0.1';
const peer = { address: '10.0.0.1', localAs: 64512, peerAs: 64500 };

function parse(fields: object): Spec {
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec: { vips: [], ...fields } };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

const peers = (...all: object[]): object => ({
  bgp: { peers: all.map((it) => ({ ...peer, ...it })) },
});

test('routing settings survive the log and `get spec`', () => {
  const uint32 = (min: number) => fc.integer({ min, max: 2 ** 32 - 1 });
  const optional = { requiredKeys: [] };
  const communities = fc.subarray(['1:2', '4200000000:0:1', 'no-export']);
  const attributes = fc.record(
    { ecmp: fc.boolean(), med: uint32(0), localPreference: uint32(0), communities },
    optional,
  );
  const session = fc.record(
    {
      localAs: uint32(1),
      multihop: fc.boolean(),
      holdTime: fc.constant('90s'),
      families: fc.subarray(['ipv4', 'ipv6'], { minLength: 1 }),
      routerId: fc.constant('1.1.1.1'),
      sourceAddress: fc.constant('10.0.0.2'),
      passwordFile: fc.constant('/etc/holdfast/bgp'),
      bfd: fc.constantFrom({}, { interval: '50ms', multiplier: 5 }),
    },
    optional,
  );
  const property = fc.property(attributes, attributes, session, (vip, pool, settings) => {
    const spec = parse({
      ...peers({ ...settings, hosts: ['n1'] }),
      vips: [{ address, announce: 'bgp', ...vip }],
      pools: [{ name: 'a', addresses: ['10.8.0.0/24'], announce: 'bgp', ...pool }],
      routes: { table: 198 },
    });
    const command = { type: 'set-spec', spec, expectedRevision: null } as const;
    assert.deepEqual(decodeCommand(encodeCommand(command)), command);
    assert.deepEqual(parse(specBody(spec)), spec);
  });
  fc.assert(property, { seed: 1, numRuns: 40 });
});

test('flags set the hold time and the families', () => {
  const flags = { bgpPeer: 'FE80::01%eth1', bgpAs: '1', bgpPeerAs: '2' };
  const [it] = routingRequest({ ...flags, bgpHoldTime: '90s', bgpFamily: 'ipv6' }).peers;
  assert.deepEqual([it?.address, it?.holdTimeMs, it?.families], ['fe80::1%eth1', 90_000, ['ipv6']]);
  assert.throws(() => routingRequest({ ...flags, bgpHoldTime: '2s' }), /3s to 1h/);
  assert.throws(() => routingRequest({ bgpFamily: 'ipv6' }), /add --bgp-peer/);
});

test('mistakes are refused with their path', () => {
  const cases: readonly (readonly [object, RegExp])[] = [
    [{ vips: [{ address, announce: 'bgp' }] }, /vips\[0\].announce: bgp needs a peer/],
    [{ vips: [{ address, ecmp: true }] }, /ecmp: needs announce/],
    [{ vips: [{ address, announce: 'route', med: 0 }] }, /med: needs announce: bgp/],
    [{ vips: [{ address, communities: ['70000:1'] }] }, /communities\[0\]: must be a community/],
    [peers({ peerAs: 0 }), /peerAs: must be 1 to 4294967295/],
    [peers({ address: 'fe80::1' }), /link-local/],
    [peers({ address: 'fd00::1%eth0' }), /link-local/],
    [peers({ address: 'interface:' }), /interface:eth1/],
    [peers({ address: 'interface:eth1', multihop: true }), /excludes multihop/],
    [peers({ families: [] }), /families/],
    [peers({ address: 'router' }), /must be gateway/],
    [peers({}, { hosts: ['n1'] }), /peers\[1\].address: an earlier peer/],
    [peers({ routerId: '1.1.1.1' }), /must name one host/],
    [peers({ hosts: ['n1'], sourceAddress: 'fd00::1' }), /must be an IPv4 address/],
  ];
  for (const [fields, message] of cases) assert.throws(() => parse(fields), message);
});

test('a password given in place of its file is not echoed', () => {
  const isSilent = (error: unknown): boolean =>
    !`${error}${JSON.stringify(error)}`.includes('s3cret');
  assert.throws(() => parse(peers({ passwordFile: 's3cret' })), isSilent);
  assert.throws(() => parse(peers({ password: 's3cret' })), isSilent);
  const flags = { bgpPeer: 'gateway', bgpAs: '1', bgpPeerAs: '2', bgpPasswordFile: 's3cret' };
  assert.throws(() => routingRequest(flags), isSilent);
});

test('a change to one host’s peer counts although another has the same address', () => {
  const withAs = (localAs: number): Spec =>
    parse(peers({ hosts: ['n1'], localAs }, { hosts: ['n2'] }));
  assert.equal(sameSpec(withAs(1), withAs(2)), false);
});

test('repeating the peer flags changes nothing', () => {
  const request = routingRequest({
    bgpPeer: 'gateway',
    bgpAs: '4200000000',
    bgpPeerAs: '2',
    bfd: true,
  });
  assert.deepEqual(request.announcement, { announce: 'bgp' });
  const spec = parse(specBody(withPeers(parse({}), request.peers)));
  assert.equal(withPeers(spec, request.peers), spec);
});

test('only ready members share an ECMP VIP, and a new spec revokes it from all', () => {
  const ids = ['ready', 'drained', 'witness', 'excluded', 'no-node', 'no-endpoint'];
  const except = (id: string): string[] => ids.filter((each) => each !== id);
  const allocation = {
    address,
    pool: 'a',
    services: [],
    sharingKey: '',
    localMembers: except('no-endpoint'),
  };
  const state: ClusterState = {
    ...emptyState,
    spec: parse({ pools: [{ name: 'a', addresses: [address], announce: 'route', ecmp: true }] }),
    members: ids.map(
      (id) =>
        ({ id, draining: id === 'drained', joinsAs: id === 'witness' ? id : 'voter' }) as Member,
    ),
    services: {
      ...noServices,
      allocations: new Map([[address, allocation]]),
      excludedIds: ['excluded'],
      nodeIds: except('no-node'),
    },
  };
  assert.deepEqual(
    ids.filter((id) => ecmpVipsOf(id, state).length > 0),
    ['ready'],
  );
  assert.deepEqual(revokeEcmp(state, 9).services?.revokedAt, new Map(ids.map((id) => [id, 9])));
});
