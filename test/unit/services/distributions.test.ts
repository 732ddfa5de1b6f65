/** The controller's decisions on k3s, RKE2 and Cilium, from objects in their shapes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Endpoint, V1EndpointSlice, V1Node, V1Service } from '@kubernetes/client-node';
import { ciliumChecks } from '../../../src/cli/doctor/cilium.ts';
import { conflictsWith, lbIpamCompetitors } from '../../../src/cli/kubernetes/competitors.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import { isEligible } from '../../../src/cluster/state/services.ts';
import {
  type CiliumConfig,
  type CiliumView,
  summarizeCiliumAgent,
  summarizeCiliumConfig,
} from '../../../src/services/controller/cilium.ts';
import { ciliumReportOf } from '../../../src/services/controller/cilium-report.ts';
import { runsServiceLb } from '../../../src/services/controller/node-args.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { cleanupFinalizer, summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode, summarizeSlice } from '../../../src/services/controller/topology.ts';
import { openVipsOf } from '../../../src/services/controller/vip-services.ts';

const vip = '10.0.0.100';
const { spec } = parseSpecDocument(
  {
    apiVersion: 'holdfast/v1',
    kind: 'Cluster',
    spec: {
      vips: [{ address: vip, services: ['x/shared'] }],
      frontends: [{ name: 'api', vip, port: 6443, backends: { members: { port: 6443 } } }],
      pools: [{ name: 'p', addresses: ['10.0.0.200/30', 'fd00::200/126'] }],
    },
  },
  { unsupportedDataPath: () => null },
);

interface Given {
  readonly node?: V1Node;
  readonly slices?: readonly V1EndpointSlice[];
  readonly cilium?: CiliumView | null;
  readonly ownClass?: string;
  readonly pool?: object;
}

/** Reconciles one Service on the Nodes n1 and n2. */
function run(name: string, object: V1Service, given: Given = {}) {
  const { node = {}, slices = [], cilium, ownClass = 'holdfast', pool } = given;
  const config = {
    connection: { id: 'k', apiServers: [], nonMemberNodes: [] },
    members: [1, 2].map((i) => {
      return { id: `m${i}`, name: `n${i}`, address: `10.0.0.${i}`, isBackend: true };
    }),
    pools: spec.pools?.map((it) => ({ ...it, ...pool })),
    vips: [vip],
    backends: [],
    nodeIds: [],
    notReadyIds: [],
    servers: [],
    findings: noFindings,
    format: 12,
    openVips: { vips: openVipsOf(spec), holderId: 'm1', isIpvsMode: false, failing: [] },
  } as unknown as ControllerConfig;
  const service = summarizeService(
    {
      ...object,
      metadata: { name, uid: name, namespace: 'x', ...object.metadata },
      spec: { type: 'LoadBalancer', ports: [{ port: 80 }], ...object.spec },
    },
    { loadBalancerClass: ownClass, isDefault: true },
  );
  const { changes, outcomes } = reconcile(config, new Map(), {
    services: service ? [service] : [],
    slices: slices.flatMap((it) => summarizeSlice(it) ?? []),
    nodes: [1, 2].map((i) =>
      summarizeNode({
        metadata: { ...node.metadata, name: `n${i}` },
        status: { ...node.status, addresses: [{ type: 'InternalIP', address: `10.0.0.${i}` }] },
      }),
    ),
    cilium,
  });
  return {
    vips: changes.flatMap((it) => (it.type === 'set-allocations' ? it.put : [])),
    address: outcomes[0]?.addresses.join(),
    problem: outcomes[0]?.problem?.message ?? '',
  };
}

function publishedBy(manager: string, ...ips: readonly string[]): V1Service {
  const fieldsV1 = { 'f:status': { 'f:loadBalancer': { 'f:ingress': {} } } };
  return {
    metadata: { managedFields: [{ manager, subresource: 'status', fieldsV1 }] },
    status: { loadBalancer: { ingress: ips.map((ip) => ({ ip })) } },
  };
}

function started(program: string, args: string, env = '{}'): V1Node {
  const annotations = {
    [`${program}.io/node-args`]: JSON.stringify(args.split(' ')),
    [`${program}.io/node-env`]: env,
  };
  return { metadata: { annotations } };
}

const withoutServiceLb = started('k3s', 'server --disable servicelb');

test("the Nodes' addresses in a status are replaced once ServiceLB is disabled", () => {
  // The first belongs to a Node that has since been deleted.
  const traefik = publishedBy('k3s', '10.0.0.9', '10.0.0.1');
  for (const node of [withoutServiceLb, started('rke2', 'server')])
    assert.equal(run('traefik', traefik, { node }).address, '10.0.0.200');

  const running = run('traefik', traefik, { node: started('k3s', 'server') });
  assert.equal(running.address, '');
  assert.match(running.problem, /^ServiceLB has given it 10.0.0.9; .*disable\+: \[servicelb\]/);
  const byVariable = started('rke2', 'server', '{"RKE2_ENABLE_SERVICELB":"true"}');
  assert.equal(runsServiceLb(byVariable), true);
});

test('addresses stay if their writer may be active, or they are not those of Nodes', () => {
  const node = withoutServiceLb;
  assert.equal(run('a', publishedBy('k3s', '10.0.0.1')).address, '');
  assert.equal(
    run('a', publishedBy('k3s', '10.0.0.1'), { node: started('k3s', 'agent') }).address,
    '',
  );
  assert.equal(run('a', publishedBy('cilium-operator-generic', '10.0.0.1'), { node }).address, '');
  assert.equal(run('a', publishedBy('controller', '10.0.0.50'), { node }).address, '');
});

test("ServiceLB's finalizer is reported only where ServiceLB has been disabled", () => {
  const service = { metadata: { finalizers: [cleanupFinalizer] } };
  const { address, problem } = run('a', service, { node: withoutServiceLb });
  assert.equal(address, '10.0.0.200');
  assert.match(problem, /blocks this Service's deletion; run `kubectl -n x patch service a -p/);
  assert.equal(run('a', service, { node: started('k3s', 'server') }).problem, '');
  assert.equal(run('a', service).problem, '');
});

function sliceWith(endpoint: V1Endpoint): V1EndpointSlice {
  const metadata = { namespace: 'x', labels: { 'kubernetes.io/service-name': 'a' } };
  return { metadata, addressType: 'IPv4', endpoints: [endpoint], ports: [{ port: 9999 }] };
}

test("any member can hold a Local Service of Cilium's Envoy, in both families", () => {
  const local = {
    externalTrafficPolicy: 'Local',
    healthCheckNodePort: 30_000,
    ipFamilies: ['IPv4', 'IPv6'],
  };
  const labeled = { metadata: { labels: { 'io.cilium.gateway/owning-gateway': 'g' } } };
  const holders = (object: V1Service, ...slices: V1EndpointSlice[]): string[] =>
    run('a', { ...object, spec: local }, { slices, pool: { announce: 'bgp' } }).vips.map((it) =>
      ['m1', 'm2'].filter((id) => isEligible(id, it)).join(),
    );
  assert.deepEqual(holders({}, sliceWith({ addresses: ['192.192.192.192'] })), ['m1,m2', 'm1,m2']);
  assert.deepEqual(holders(labeled), ['m1,m2', 'm1,m2']);
  const pod = sliceWith({ addresses: ['10.244.2.2'], nodeName: 'n2' });
  assert.deepEqual(holders(labeled, pod), ['m2', '']);
  assert.deepEqual(holders({}, sliceWith({ addresses: ['192.0.2.1'] })), ['', '']);
});

function configWith(data: Record<string, string> = {}): CiliumConfig {
  const managedFields = [{ time: '2026-01-02T00:00:00Z' as unknown as Date }];
  return summarizeCiliumConfig({
    metadata: { namespace: 'kube-system', managedFields },
    data: { 'kube-proxy-replacement': 'true', ...data },
  });
}

function ciliumOf(tag: string, data = {}, { day = 3, hostNetwork = true } = {}): CiliumView {
  const agent = summarizeCiliumAgent({
    metadata: {
      namespace: 'kube-system',
      creationTimestamp: `2026-01-0${day}T00:00:00Z` as unknown as Date,
    },
    spec: { hostNetwork, containers: [{ name: 'cilium-agent', image: `host:5000/cilium${tag}` }] },
  });
  return { configs: [configWith(data)], agents: agent ? [agent] : [] };
}

const digest = `@sha256:${'1'.repeat(64)}`;
const noDefault = { 'default-lb-service-ipam': 'none' };
const hasVip = publishedBy('holdfast', vip);
const withEgress = {
  metadata: { annotations: { 'holdfast/egress': 'true' } },
  spec: { externalTrafficPolicy: 'Local' },
};

test("a Service loses the control-plane VIP exactly where Cilium would drop the API's port", () => {
  for (const tag of [':v1.19.0', `:v1.20.3${digest}`]) {
    const { address, problem } = run('shared', hasVip, { cilium: ciliumOf(tag) });
    assert.equal(address, '');
    assert.match(problem, /API could become unreachable.*defaultLBServiceIPAM=none/);
  }
  const harmless = [
    ciliumOf(':v1.18.6'),
    ciliumOf(':v1.19.0', noDefault),
    ciliumOf(':v1.19.0', { 'kube-proxy-replacement': 'false' }),
    ciliumOf(':v1.19.6', { 'bpf-lb-enable-wildcard-entries': 'false' }),
    ciliumOf(':v1.19.0', {}, { hostNetwork: false }),
    null,
  ];
  for (const cilium of harmless) assert.equal(run('shared', {}, { cilium }).address, vip);

  const ofClass = (ownClass: string, data = {}): string | undefined => {
    const cilium = ciliumOf(':v1.19.0', data);
    return run('shared', { spec: { loadBalancerClass: ownClass } }, { cilium, ownClass }).address;
  };
  assert.equal(ofClass('holdfast'), vip);
  assert.equal(ofClass('io.cilium/l2-announcer', noDefault), '');
});

test('in doubt about Cilium, a Service keeps the control-plane VIP but does not get it', () => {
  const conditions = [{ type: 'NetworkUnavailable', status: 'False', reason: 'CiliumIsUp' }];
  const node = { status: { conditions } };
  const cases = [
    [null, /cannot read its settings; run `holdfast kubernetes set`/],
    [ciliumOf(digest), /its image shows no version/],
    [ciliumOf(':v1.19.0', noDefault, { day: 1 }), /rollout restart daemonset\/cilium/],
    [{ configs: [configWith()], agents: [] }, /none of its pods runs/],
  ] as const;
  for (const [cilium, reason] of cases) {
    const { address, problem } = run('shared', {}, { node, cilium });
    assert.equal(address, '');
    assert.match(problem, reason);
    assert.equal(run('shared', hasVip, { node, cilium }).address, vip);
  }
});

test('egress is off, with the reason, where Cilium would drop the replies', () => {
  const { vips, problem } = run('a', withEgress, { cilium: ciliumOf(':v1.19.0') });
  assert.deepEqual(
    vips.map(({ egress }) => egress),
    [undefined],
  );
  assert.match(problem, /^egress from 10.0.0.200 is off: replies would be lost, as Cilium drops/);
  assert.ok(run('a', withEgress, { cilium: ciliumOf(':v1.19.0', noDefault) }).vips[0]?.egress);
});

const bpfMasquerade = { ...noDefault, 'enable-bpf-masquerade': 'true' };
const legacyRouting = { ...bpfMasquerade, 'enable-host-legacy-routing': 'true' };
const ipsec = { ...bpfMasquerade, 'enable-ipsec': 'true' };

function egressUnder(cilium: CiliumView): string {
  const { vips, problem } = run('a', withEgress, { cilium });
  return `${vips[0]?.egress ? 'on' : 'off'}: ${problem}`;
}

test('egress is off exactly where Cilium uses eBPF host routing', () => {
  const noMasquerade = { ...noDefault, 'enable-ipv4-masquerade': 'false', 'enable-ipv6': 'false' };
  for (const data of [bpfMasquerade, noMasquerade, ipsec])
    assert.match(egressUnder(ciliumOf(':v1.19.0', data)), /^off: .*bpf.hostLegacyRouting=true/);

  const legacy = [
    ciliumOf(':v1.19.0', noDefault),
    ciliumOf(':v1.19.0', legacyRouting),
    ciliumOf(':v1.19.0', { ...bpfMasquerade, 'kube-proxy-replacement': 'false' }),
    ciliumOf(':v1.18.6', ipsec),
  ];
  for (const cilium of legacy) assert.doesNotMatch(egressUnder(cilium), /^off|Cilium/);
});

test("in doubt about Cilium's host routing, egress stays on with a warning", () => {
  const notRestarted = ciliumOf(':v1.18.6', legacyRouting, { day: 1 });
  assert.match(egressUnder(notRestarted), /^on: .*eBPF host routing.*rollout restart/);
  assert.match(egressUnder(ciliumOf(':v1.16.0', bpfMasquerade)), /^on: .*hostLegacyRouting=true/);
});

function doctorRow(cilium: CiliumView | null | undefined, marks = true, hasEgress = false): string {
  const connection = { loadBalancerClass: 'holdfast', isDefault: true };
  const object = { ...withEgress, spec: { ...withEgress.spec, type: 'LoadBalancer' } };
  const services = [hasEgress ? summarizeService(object, connection) : null].flatMap(
    (it) => it ?? [],
  );
  const conditions = [{ type: 'NetworkUnavailable', status: 'False', reason: 'CiliumIsUp' }];
  const nodes = cilium === undefined ? [] : [summarizeNode({ status: { conditions } })];
  const report = ciliumReportOf({ cilium, nodes, services }, true);
  const others = { avoids: true, steering: null, filteredKubelets: [], nodesWithoutMember: [] };
  const value = { ...others, marks, ...(report && { cilium: report }) };
  return ciliumChecks({ deadNodes: { value } })
    .map((it) => `${it.status} ${it.message}: ${it.hint}`)
    .join();
}

test("doctor has one row with Cilium's version, its mode and each value to change", () => {
  const healthz = { 'kube-proxy-replacement-healthz-bind-address': '0.0.0.0:10256' };
  const good = ciliumOf(':v1.19.2', { ...bpfMasquerade, ...healthz, 'routing-mode': 'native' });
  assert.match(doctorRow(good), /^ok Cilium 1.19.2, in place of kube-proxy, native .* eBPF host/);
  assert.match(doctorRow(good, false), /^warn .*--mark-dead-pods/);
  assert.match(doctorRow(good, true, true), /^warn .*bpf.hostLegacyRouting=true/);
  assert.match(
    doctorRow(ciliumOf(':v1.19.2', { 'bpf-lb-acceleration': 'native' })),
    /^warn .*vxlan.*legacy.*defaultLBServiceIPAM=none.*HealthzBindAddr=.*acceleration=disabled/,
  );
  assert.match(doctorRow(null), /^warn Cilium's settings are unknown.*kubernetes set/);
  assert.equal(doctorRow(undefined), '');
  assert.equal(doctorRow({ configs: [configWith()], agents: [] }), '');
});

test('LB-IPAM competes once it has a pool, and is named in a Service that it serves', () => {
  const competes = (pools: string[], data = {}, loadBalancerClass = 'holdfast'): number => {
    const found = lbIpamCompetitors(pools, [configWith(data)]);
    return conflictsWith({ loadBalancerClass, isDefault: true }, found).length;
  };
  assert.equal(competes(['lan']), 1);
  assert.equal(competes([]), 0);
  assert.equal(competes(['lan'], noDefault), 0);
  assert.equal(competes(['lan'], noDefault, 'io.cilium/l2-announcer'), 1);
  assert.equal(competes(['lan'], { 'enable-lb-ipam': 'false' }), 0);
  const { problem } = run('a', publishedBy('cilium-operator-lb-ipam', '10.0.0.50'));
  assert.match(problem, /^Cilium's LB-IPAM has given it 10.0.0.50; /);
});
