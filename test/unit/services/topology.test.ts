/** Mapping nodes to members, local endpoints, and the discovery of API servers. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Endpoint, V1NodeSystemInfo } from '@kubernetes/client-node';
import {
  type KubeNode,
  nonMember,
  summarizeNode,
  summarizeSlice,
  Topology,
} from '../../../src/services/controller/topology.ts';

const members = [1, 2].map((i) => ({
  id: `id${i}`,
  name: `n${i}`,
  address: `10.0.0.${i}`,
  isBackend: true,
}));

function node(name: string, address: string): KubeNode {
  return { ...summarizeNode({}), name, addresses: [address], isControlPlane: true };
}

const nodes = [node('first', '10.0.0.1'), node('n2.example', '10.1.0.2'), node('n1', '10.0.0.3')];

function topology(name: string, endpoints: V1Endpoint[]): Topology {
  const metadata = { name, namespace: 'default', labels: { 'kubernetes.io/service-name': name } };
  const slice = summarizeSlice({
    metadata,
    addressType: 'IPv4',
    endpoints,
    ports: [{ port: 6443 }],
  });
  assert.ok(slice);
  return new Topology(members, nodes, [slice]);
}

test('local members have a ready endpoint, or else a terminating one that still serves', () => {
  const local = (...endpoints: V1Endpoint[]): readonly string[] =>
    topology('web', endpoints).membersWithEndpoint('default/web', '10.0.0.200');
  const on = (nodeName: string, conditions = {}): V1Endpoint => ({
    addresses: [],
    nodeName,
    conditions,
  });
  const terminating = on('first', { ready: false, serving: true, terminating: true });

  assert.deepEqual(local(terminating, on('n2.example')), ['id2']);
  assert.deepEqual(local(terminating), ['id1']);
  assert.deepEqual(local(on('first', { ready: false })), []);
  assert.deepEqual(local(on('n1')), [nonMember]);
});

test('a terminating endpoint is not expected at the health check port', () => {
  const isChecked = (conditions: object): boolean =>
    topology('web', [{ addresses: [], nodeName: 'first', conditions }]).hasReadyEndpoint(
      'default/web',
      '10.0.0.200',
    );
  assert.equal(isChecked({ ready: true }), true);
  assert.equal(isChecked({ ready: false, serving: true, terminating: true }), false);
});

test('a Node is not ready if its kubelet or its network says so, or its kubelet is silent', () => {
  const isNotReady = (conditions: Record<string, string>): boolean =>
    summarizeNode({
      status: {
        conditions: Object.entries(conditions).map(([type, status]) => ({ type, status })),
      },
    }).isNotReady;
  assert.equal(
    isNotReady({ Ready: 'True', NetworkUnavailable: 'False', DiskPressure: 'True' }),
    false,
  );
  assert.equal(isNotReady({ Ready: 'False' }), true);
  assert.equal(isNotReady({ Ready: 'Unknown' }), true);
  assert.equal(isNotReady({ Ready: 'True', NetworkUnavailable: 'True' }), true);
});

test('discovery adds neither the VIP nor a second address of a member', () => {
  const external = (listed: readonly string[], former: readonly string[] = []): string[] =>
    topology(
      'kubernetes',
      listed.map((address) => ({ addresses: [address] })),
    )
      .discover(
        former.map((address) => ({ address, port: 6443, isExternal: true })),
        ['10.0.0.100'],
      )
      .apiServers.flatMap(({ address, isExternal }) => (isExternal ? [address] : []));

  assert.deepEqual(external(['10.0.0.1', '10.1.0.2', '10.0.0.3', '10.0.0.4', '10.0.0.100']), [
    '10.0.0.3',
    '10.0.0.4',
  ]);
  assert.deepEqual(external(['10.2.0.1', '10.2.0.2']), []);
  assert.deepEqual(external(['10.0.0.1'], ['10.0.0.3', '10.0.0.4']), ['10.0.0.3']);
});

test('a dead former member does not become a backend', () => {
  const former = [{ address: '10.0.0.3', port: 6443, isExternal: false }];
  const { apiServers } = topology('kubernetes', [{ addresses: ['10.0.0.1'] }]).discover(former, []);
  assert.ok(apiServers.every(({ isExternal }) => !isExternal));
});

test('a terminating endpoint serves unless it says otherwise', () => {
  const slice = summarizeSlice({
    metadata: { labels: { 'kubernetes.io/service-name': 'a' } },
    addressType: 'IPv4',
    endpoints: [{}, { serving: false }].map((serving, i) => ({
      addresses: [],
      nodeName: `n${i}`,
      conditions: { ready: false, terminating: true, ...serving },
    })),
  });
  assert.deepEqual(slice?.terminatingNodes, ['n0']);
});

/** A Node with an InternalIP, and optionally an ExternalIP. */
function registered(name: string, ready: 'True' | 'Unknown', ...ips: string[]): KubeNode {
  const addresses = ips.map((address, at) => ({ type: at ? 'ExternalIP' : 'InternalIP', address }));
  return summarizeNode({
    metadata: { name, labels: { 'node-role.kubernetes.io/control-plane': '' } },
    status: { addresses, conditions: [{ type: 'Ready', status: ready }] },
  });
}

test('a host that has registered under a new name is tied to its ready Node', () => {
  for (const [old, current, address] of [
    ['n1', 'renamed', '10.0.0.1'],
    ['first', 'renamed', '10.0.0.1'],
    // The member's address is on another network than the Nodes'.
    ['n1', 'n1.example', '10.1.0.1'],
    ['n1.old', 'n1.example', '10.1.0.1'],
  ] as const) {
    const both = [registered(old, 'Unknown', address), registered(current, 'True', address)];
    for (const listed of [both, both.toReversed()]) {
      const found = new Topology(members, listed, []);
      assert.equal(found.nodeOf('n1'), current);
      assert.deepEqual([found.notReadyIds(), found.ambiguousMembers], [[], []]);
      const apiServers = [{ address, port: 6443, isExternal: true }];
      assert.deepEqual(found.discover(apiServers, []), {
        apiServers: [{ address, port: 6443, isExternal: false }],
        nonMemberNodes: [],
      });
    }
  }
});

test('a member is ambiguous while both of its Nodes are ready, or neither is', () => {
  for (const ready of ['True', 'Unknown'] as const) {
    const both = ['renamed', 'n1'].map((name) => registered(name, ready, '10.0.0.1'));
    const found = new Topology(members, both, []);
    assert.equal(found.nodeOf('n1'), 'n1');
    assert.deepEqual(found.ambiguousMembers, [{ member: 'n1', nodes: ['n1', 'renamed'] }]);
  }
});

test("a member whose Node is not ready does not take another host's Node", () => {
  for (const [own, other] of [
    // All Nodes have the same ExternalIP, which is n1's address.
    [['10.1.0.1', '10.0.0.1'], registered('worker', 'True', '10.1.0.5', '10.0.0.1')],
    // A worker's ExternalIP is n1's InternalIP.
    [['10.0.0.1'], registered('worker', 'True', '10.0.0.9', '10.0.0.1')],
    // All Nodes have the same InternalIP, as behind VirtualBox's NAT.
    [['10.0.2.15'], registered('worker', 'True', '10.0.2.15')],
    [['10.0.0.1'], registered('n2', 'True', '10.0.0.1')],
    [['10.0.0.1'], registered('n1.other-site', 'True', '10.5.0.1')],
  ] as const) {
    const found = new Topology(members, [registered('n1', 'Unknown', ...own), other], []);
    assert.equal(found.nodeOf('n1'), 'n1');
    assert.deepEqual(found.ambiguousMembers, []);
  }
});

test('a member that matches the Nodes of several hosts gets none of them', () => {
  for (const ready of ['True', 'Unknown'] as const) {
    for (const both of [
      // n1 is a gateway without a kubelet, and its address is each Node's ExternalIP.
      [
        registered('a', ready, '10.1.0.1', '10.0.0.1'),
        registered('b', 'True', '10.1.0.2', '10.0.0.1'),
      ],
      [registered('n1.east', ready, '10.1.0.1'), registered('n1.west', 'True', '10.5.0.1')],
    ]) {
      const found = new Topology(members, both, []);
      assert.deepEqual([found.nodeOf('n1'), found.ambiguousMembers], [undefined, []]);
    }
  }
});

test("the labels of a renamed host's old Node select the member until that Node is deleted", () => {
  const old = { ...registered('n1', 'Unknown', '10.0.0.1'), labels: { edge: 'old' } };
  const current = { ...registered('renamed', 'True', '10.0.0.1'), labels: { edge: 'new' } };
  const selected = (listed: readonly KubeNode[], edge: string): readonly string[] =>
    new Topology(members, listed, []).selectedIds([{ matchLabels: { edge } }]);
  assert.deepEqual(selected([old, current], 'old'), ['id1']);
  assert.deepEqual(selected([old, current], 'new'), ['id1']);
  assert.deepEqual(selected([current], 'old'), []);
});

test("a virtual kubelet with the host's address is not taken for the member's Node", () => {
  const nodeOf = (name: string, ready: string, Port: number, machineID: string): KubeNode =>
    summarizeNode({
      metadata: { name },
      status: {
        addresses: [{ type: 'InternalIP', address: '10.0.0.1' }],
        conditions: [{ type: 'Ready', status: ready }],
        daemonEndpoints: { kubeletEndpoint: { Port } },
        nodeInfo: { machineID } as V1NodeSystemInfo,
      },
    });
  for (const other of [
    nodeOf('virtual', 'True', 10_250, ''),
    nodeOf('second', 'True', 10_350, 'a'),
  ]) {
    for (const ready of ['True', 'Unknown']) {
      for (const [name, expected] of [
        ['n1', 'n1'],
        ['first', undefined],
      ] as const) {
        const found = new Topology(members, [nodeOf(name, ready, 10_250, 'a'), other], []);
        assert.deepEqual([found.nodeOf('n1'), found.ambiguousMembers], [expected, []]);
      }
    }
  }
  // A host that was installed again has another machine ID.
  const both = [nodeOf('n1', 'Unknown', 10_250, 'a'), nodeOf('renamed', 'True', 10_250, 'b')];
  assert.equal(new Topology(members, both, []).nodeOf('n1'), 'renamed');
});
