/** Which pods the controller lets connect out from a VIP, and what it says about the others. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Pod } from '@kubernetes/client-node';
import { defined } from '../../../src/base/assert.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import {
  byAddress,
  endpointsOf,
  summarizePod,
} from '../../../src/services/controller/egress-endpoints.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode, summarizeSlice } from '../../../src/services/controller/topology.ts';

const VIP = '10.0.0.200';
const on = { 'holdfast/egress': 'true' };

interface Case {
  readonly names?: readonly string[];
  readonly annotations?: Record<string, string>;
  readonly policy?: string;
  readonly pool?: object;
  /** The node of each address. */
  readonly pods?: Record<string, string>;
  /** Changes the Pod objects; null if the controller may not list them. */
  readonly objects?: ((pod: V1Pod) => V1Pod[]) | null;
  readonly isReady?: boolean;
  /** The slices look like those that Kubernetes writes. */
  readonly isGenerated?: boolean;
  readonly config?: Partial<ControllerConfig>;
}

/** n1 holds the VIP, n2 is another member, and n3 is none. */
function plan(given: Case = {}) {
  const { names = ['a'], annotations = on, policy = 'Local' } = given;
  const pool = { name: 'p', addresses: ['10.0.0.200/30'], namespaces: [], autoAssign: true };
  const config = {
    connection: { apiServers: [], nonMemberNodes: [] },
    members: [1, 2].map((i) => ({ id: `m${i}`, name: `n${i}`, address: `10.0.0.${i}` })),
    pools: [{ ...pool, interface: null, ...given.pool }],
    vips: ['10.0.0.100'],
    backends: [],
    nodeIds: [],
    findings: noFindings,
    format: 12,
    ...given.config,
  } as unknown as ControllerConfig;
  const spec = { type: 'LoadBalancer', ports: [{ port: 80 }], externalTrafficPolicy: policy };
  const pods = Object.entries(given.pods ?? { '10.1.1.2': 'n1' });
  const { objects = (pod) => [pod], isGenerated } = given;
  const podObjects = pods
    .map(([ip, nodeName]) => ({
      metadata: { name: ip },
      spec: { nodeName, containers: [] },
      status: { podIPs: [{ ip }] },
    }))
    .flatMap((pod) => objects?.(pod) ?? []);
  const managedBy = isGenerated && {
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  const slices = names.map((name) => ({
    metadata: { namespace: 'x', labels: { 'kubernetes.io/service-name': name, ...managedBy } },
    addressType: 'IPv4',
    endpoints: pods.map(([address, nodeName]) => ({
      addresses: [address],
      nodeName,
      conditions: { ready: given.isReady ?? true },
      targetRef: { kind: 'Pod', namespace: 'x', name: address },
    })),
  }));
  const { changes, outcomes } = reconcile(config, new Map(), {
    services: names.map((name) => {
      const metadata = { name, uid: name, namespace: 'x', annotations };
      const settings = { loadBalancerClass: '', isDefault: true };
      return defined(summarizeService({ metadata, spec }, settings), 'a Service');
    }),
    nodes: [1, 2, 3].map((i) =>
      summarizeNode({
        metadata: { name: `n${i}` },
        spec: { podCIDRs: [`10.1.${i}.0/24`, `fd01:${i}::/64`] },
        status: { addresses: [{ type: 'InternalIP', address: `10.0.0.${i}` }] },
      }),
    ),
    slices: slices.flatMap((it) => summarizeSlice(it) ?? []),
    endpoints: Map.groupBy(slices.flatMap(endpointsOf), ({ service }) => service),
    pods: new Map([
      ['x', objects && byAddress(podObjects.flatMap((it) => summarizePod(it) ?? []))],
    ]),
    owners: new Map([[VIP, 'm1']]),
  });
  const commands = changes.filter((it) => it.type === 'set-allocations');
  const command = defined(
    commands.find(({ put }) => put.length > 0),
    'an allocation',
  );
  return { command, vips: command.put, problems: outcomes.map(({ problem }) => problem?.message) };
}

test('an allocation has the pods and the internal destinations of its family', () => {
  const annotations = { ...on, 'holdfast/egress-except': '192.0.2.0/24, fd02::/64' };
  const { command, vips, problems } = plan({ annotations });
  assert.deepEqual(vips[0]?.egress, {
    pods: ['10.1.1.2'],
    hosts: ['10.0.0.1', '10.0.0.100', '10.0.0.2', '10.0.0.3'],
    networks: ['10.1.1.0/24', '10.1.2.0/24', '10.1.3.0/24', '192.0.2.0/24'],
    singlePods: ['10.1.1.2'],
  });
  assert.deepEqual([problems, vips[0]?.isMovable], [[undefined], undefined]);
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
});

test('a Service without the annotation is unaffected', () => {
  const { vips, problems } = plan({ annotations: {} });
  assert.deepEqual([vips[0]?.egress, vips[0]?.isMovable, problems], [undefined, true, [undefined]]);
});

test('pods that are not covered are named with the reason', () => {
  const pods = { '10.1.1.2': 'n1', '10.1.2.2': 'n2', '10.1.3.2': 'n3', '10.0.0.1': 'n1' };
  const { vips, problems } = plan({ pods });
  assert.deepEqual(vips[0]?.egress?.pods, ['10.1.1.2', '10.1.2.2']);
  assert.deepEqual(problems, [
    `only pods on its holder connect out from ${VIP}; not covered: ` +
      "10.0.0.1 (on the host network), 10.1.2.2 (on n2), 10.1.3.2 (not on a member's node)",
  ]);
});

test('a pod of two Services uses the VIP of the older one', () => {
  const { vips, problems } = plan({ names: ['a', 'b'] });
  assert.deepEqual(
    vips.map(({ egress }) => egress?.pods),
    [['10.1.1.2'], []],
  );
  assert.match(`${problems[1]}`, /10\.1\.1\.2 \(uses 10\.0\.0\.200\)/);
});

test('where egress cannot work, the Service keeps its address and learns why', () => {
  const cases: readonly (readonly [Case, RegExp])[] = [
    [{ policy: 'Cluster' }, /needs externalTrafficPolicy: Local/],
    [{ pool: { spread: true } }, /holdfast\/spread: "false"/],
    [{ pool: { announce: 'bgp', ecmp: true } }, /could reach any node/],
    [{ pool: { interface: 'none' } }, /another tool/],
    [{ pool: { egress: false } }, /the pool p has egress: false/],
    [{ annotations: { ...on, 'holdfast/egress-except': '10.0.0.0/33' } }, /is not a CIDR/],
  ];
  for (const [given, reason] of cases) {
    const { vips, problems } = plan(given);
    assert.deepEqual([vips[0]?.address, vips[0]?.egress], [VIP, undefined]);
    assert.match(`${problems[0]}`, reason);
  }
});

test('an endpoint counts only if a running pod of the namespace has its address', () => {
  const changes: readonly (readonly [NonNullable<Case['objects']>, RegExp])[] = [
    [() => [], /not a pod of the namespace x/],
    [(pod) => [{ ...pod, status: { ...pod.status, phase: 'Succeeded' } }], /not a pod of/],
    [(pod) => [{ ...pod, spec: { containers: [], hostNetwork: true } }], /on the host network/],
    [(pod) => [{ ...pod, spec: { containers: [], nodeName: 'n3' } }], /not on a member's node/],
  ];
  for (const [objects, reason] of changes) {
    const { vips, problems } = plan({ objects });
    assert.deepEqual(vips[0]?.egress?.pods, []);
    assert.match(`${problems[0]}`, reason);
  }
  // The label is no proof, but the Pod is probably about to appear.
  const { vips, problems } = plan({ objects: () => [], isGenerated: true });
  assert.deepEqual([vips[0]?.egress?.pods, problems], [[], [undefined]]);
});

test('without the permission to list pods, egress goes on for generated slices, and warns', () => {
  const { vips, problems } = plan({ objects: null, isGenerated: true });
  assert.deepEqual(vips[0]?.egress?.pods, ['10.1.1.2']);
  assert.match(`${problems[0]}`, /may not list .* `holdfast kubernetes set`/);
  assert.deepEqual(plan({ objects: null }).vips[0]?.egress?.pods, []);
});

test('with format 11, unready pods get a holder, and single pods keep their ports', () => {
  const pods = { '10.1.1.2': 'n1', '10.1.2.2': 'n2', '10.1.2.3': 'n2' };
  const { command, vips } = plan({ pods, isReady: false });
  const { singlePods, members } = vips[0]?.egress ?? {};
  assert.deepEqual([singlePods, members], [['10.1.1.2'], ['m1', 'm2']]);
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  const annotations = { ...on, 'holdfast/addresses': VIP };
  for (const given of [{}, { isReady: false, annotations, pool: { shared: 'primary' } }])
    assert.equal(plan({ pods, ...given }).vips[0]?.egress?.members, undefined);
});

test("the holder's reports become Events", () => {
  const problemOf = (bypassed: string[], untranslated: string[]): string =>
    `${plan({ config: { egressFaults: { bypassed, untranslated } } }).problems}`;
  assert.match(problemOf([VIP], []), /default route of n1 .* give the pool p a gateway/);
  assert.match(problemOf([], [VIP]), /is off: n1 cannot install its rules/);
});
