/** What the controller concludes from the Nodes: dead endpoints, and members that are starting. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import type { Allocation, SetAllocations } from '../../../src/cluster/state/services.ts';
import type { Api } from '../../../src/services/controller/client.ts';
import { describeServices } from '../../../src/services/controller/describe.ts';
import { HolderEvents } from '../../../src/services/controller/holder-events.ts';
import type { Outcome } from '../../../src/services/controller/outcome.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode, summarizeSlice } from '../../../src/services/controller/topology.ts';
import { ManualClock } from '../lb/manual-clock.ts';

const pool = { name: 'p', addresses: ['10.0.0.200/30'], namespaces: [], autoAssign: true };
const members = [1, 2].map((i) => {
  return { id: `m${i}`, name: `n${i}`, address: `10.0.0.${i}`, isBackend: true };
});
const allAlive = { kubelets: [], silent: [], suspected: [], confirmed: [] };
const config = {
  connection: { apiServers: [], nonMemberNodes: [] },
  members,
  pools: [{ ...pool, interface: null }],
  vips: [],
  backends: [],
  nodeIds: [],
  findings: noFindings,
  deadNodes: allAlive,
  format: 12,
} as unknown as ControllerConfig;

/** The Services `dns`, with pods on n1 to n3, and `web`, with one on n1. */
function observed(nodeNumbers: readonly number[]) {
  const pods = Object.entries({ dns: ['n1', 'n2', 'n3'], web: ['n1'] });
  const spec = { type: 'LoadBalancer', ports: [{ port: 53, protocol: 'UDP' }] };
  const settings = { loadBalancerClass: '', isDefault: true };
  return {
    services: pods.map(([name]) => {
      const metadata = { name, uid: name, namespace: 'x' };
      return defined(summarizeService({ metadata, spec }, settings), 'a Service');
    }),
    slices: pods.map(([name, nodes]) => {
      const metadata = { namespace: 'x', labels: { 'kubernetes.io/service-name': name } };
      const endpoints = nodes.map((nodeName) => ({ addresses: [], nodeName }));
      return defined(summarizeSlice({ metadata, addressType: 'IPv4', endpoints }), 'a slice');
    }),
    nodes: nodeNumbers.map((i) => {
      const addresses = [
        { type: 'ExternalIP', address: `10.0.0.${i}` },
        { type: 'InternalIP', address: `10.1.0.${i}` },
      ];
      return summarizeNode({ metadata: { name: `n${i}` }, status: { addresses } });
    }),
  };
}

function findingsCommand(
  nodes: readonly number[],
  more: Partial<ControllerConfig> = {},
): SetAllocations | undefined {
  const { changes } = reconcile({ ...config, ...more }, new Map(), observed(nodes));
  return changes.filter((it) => it.type === 'set-allocations').find(({ findings }) => findings);
}

test('the agent learns the kubelets at internal addresses, if it has a use for them', () => {
  // Avoiding dead nodes is a use in itself.
  const without = { ...config, connection: { ...config.connection, ignoresDeadNodes: true } };
  const kubelets = (seen: ReturnType<typeof observed>): unknown =>
    reconcile(without, new Map(), seen).changes.find((it) => it.type === 'kubelets')?.kubelets;
  assert.deepEqual(kubelets(observed([2, 3])), [
    { id: 'm2', node: 'n2', address: '10.1.0.2', port: 10_250, isAssumed: true },
  ]);
  assert.equal(kubelets({ ...observed([2, 3]), services: [] }), undefined);
});

test('a new leader watches a deleted Node that still has a ready endpoint', () => {
  const memberNodes = [{ id: 'm2', node: 'n2', state: 'deleted' as const }];
  const connection = { ...config.connection, memberNodes };
  const { changes } = reconcile({ ...config, connection }, new Map(), observed([3]));
  assert.deepEqual(changes.find((it) => it.type === 'kubelets')?.kubelets, [
    { id: 'm2', node: 'n2', address: '10.0.0.2', port: 10_250, isAssumed: true },
  ]);
});

test('findings about Nodes are replicated', () => {
  const deadNodes = { ...allAlive, suspected: ['n2'] };
  const deadEndpoints = [{ node: 'n2', count: 1, addresses: ['10.0.0.200'] }];
  for (const [nodes, more, expected] of [
    [[1, 2], { deadNodes }, { deadEndpoints }],
    [[3], {}, { noMemberIsNode: true }],
  ] as const) {
    const command = defined(findingsCommand(nodes, more), 'findings');
    assert.deepEqual(command.findings, { ...noFindings, ...expected });
    assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  }
  assert.equal(findingsCommand([1, 2]), undefined);
  assert.equal(findingsCommand([]), undefined);
});

test('a Service is described with the nodes of its pods that run no member', () => {
  const [dns] = describeServices('dns', observed([1, 2, 3]), [], members);
  assert.deepEqual(dns?.nonMemberNodes, ['n3']);
});

test('a pool that yields no address says why', () => {
  const message = (address: string): string => {
    const pools = [{ ...pool, interface: null, addresses: [address] }];
    const { outcomes } = reconcile({ ...config, pools }, new Map(), observed([1, 2]));
    return outcomes[0]?.problem?.message ?? '';
  };
  assert.match(message('10.1.0.2'), /in p \(10.1.0.2 belongs to a host/);
  assert.match(message('10.0.5.0'), /pool p has only addresses that end in \.0/);
});

test('a Service gets no Warning about its pool while members are starting', async () => {
  const address = '10.0.0.200';
  const kubelets = [{ id: 'm2', node: 'n2', address: '', port: 0 }];
  const pod = { accountDir: '' };
  const unserved = [{ state: 'refused', reason: 'no link', addresses: [address] }] as const;
  const cases: readonly [Partial<ControllerConfig>, boolean, RegExp][] = [
    [{ pod, nodeIds: ['m1'], unserved }, true, /give pool p an interface/],
    [{ deadNodes: { ...allAlive, kubelets, silent: ['n2'] } }, true, /not running on n2$/],
    [{ pod, nodeIds: ['m1', 'm2'], unserved }, false, /no link; .*give pool p an interface/],
    [{ unserved: [{ ...unserved[0], state: 'no-holder' }] }, false, /has no holder: no link$/],
  ];
  for (const [more, waits, warning] of cases) {
    const clock = new ManualClock();
    const messages: string[] = [];
    const events = new HolderEvents({
      clock,
      config: () => ({ ...config, ...more }),
      allocations: new Map([[address, { address, pool: 'p', localMembers: null } as Allocation]]),
      owners: new Map(),
    });
    const outcome: object = { service: { uid: 'u' }, addresses: [address] };
    events.update([outcome as Outcome], 2);
    const call = async (_: string, __: string, body: { message: string }): Promise<unknown> =>
      messages.push(body.message);
    void events.run({ call } as unknown as Api, () => true);
    for (let second = 0; second < 100; second++) await clock.advance(1_000);
    assert.equal(messages.length, waits ? 0 : 1);
    for (let second = 0; second < 40; second++) await clock.advance(1_000);
    assert.match(messages.join('\n'), warning);
  }
});
