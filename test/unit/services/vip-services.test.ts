/** Services on control-plane VIPs: the spec, the controller's decisions and their record. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1ServiceSpec } from '@kubernetes/client-node';
import { defined } from '../../../src/base/assert.ts';
import { needsConfirmation } from '../../../src/cluster/spec/diff.ts';
import { parseSpecDocument } from '../../../src/cluster/spec/parse.ts';
import type { Spec } from '../../../src/cluster/spec/spec.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import {
  type ControllerFindings,
  noFindings,
} from '../../../src/cluster/state/controller-findings.ts';
import type { Allocation } from '../../../src/cluster/state/services.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { type Service, summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeNode } from '../../../src/services/controller/topology.ts';
import { openVipsOf } from '../../../src/services/controller/vip-services.ts';

const vip = '10.0.0.100';

function specWith(settings: object): Spec {
  const spec = {
    vips: [{ address: vip, ...settings }],
    frontends: [{ name: 'api', vip, port: 6443, backends: { members: { port: 6443 } } }],
    pools: [{ name: 'p', addresses: ['10.0.0.200/30', 'fd00::200/126'] }],
  };
  const document = { apiVersion: 'holdfast/v1', kind: 'Cluster', spec };
  return parseSpecDocument(document, { unsupportedDataPath: () => null }).spec;
}

const spec = specWith({ services: ['x/a', 'x/b'] });

function service(name: string, more: V1ServiceSpec = {}, ip?: string): Service {
  const object = {
    metadata: { name, uid: name, namespace: 'x' },
    spec: { type: 'LoadBalancer', ports: [{ port: 80 }], ...more },
    status: { loadBalancer: { ingress: ip ? [{ ip }] : [] } },
  };
  return defined(summarizeService(object, { loadBalancerClass: '', isDefault: true }), name);
}

interface Given {
  readonly nodes?: readonly number[];
  readonly isIpvsMode?: boolean | null;
  readonly findings?: ControllerFindings;
  readonly connectionId?: string;
}

function run(services: readonly Service[], given: Given = {}) {
  const { nodes = [1, 2], isIpvsMode = false, findings = noFindings, connectionId = 'k' } = given;
  const config = {
    connection: { id: connectionId, apiServers: [], nonMemberNodes: [] },
    members: [1, 2].map((i) => {
      return { id: `m${i}`, name: `n${i}`, address: `10.0.0.${i}`, isBackend: true };
    }),
    pools: spec.pools,
    vips: [vip],
    backends: [],
    nodeIds: [],
    servers: [],
    findings,
    format: 11,
    openVips: { vips: openVipsOf(spec, [7443]), holderId: 'm1', isIpvsMode, failing: [] },
  } as unknown as ControllerConfig;
  const { changes, outcomes } = reconcile(config, new Map<string, Allocation>(), {
    services,
    slices: [],
    nodes: nodes.map((i) => summarizeNode({ metadata: { name: `n${i}` } })),
  });
  const commands = changes.filter((it) => it.type === 'set-allocations');
  return {
    commands,
    findings: commands.findLast((it) => it.findings)?.findings ?? findings,
    addresses: outcomes.map((it) => it.addresses.join()),
    problems: outcomes.map((it) => it.problem?.message ?? ''),
  };
}

test('the field survives the codec, and is validated', () => {
  const command = { type: 'set-spec', spec, expectedRevision: null } as const;
  assert.deepEqual(decodeCommand(encodeCommand(command)), command);
  assert.deepEqual(specWith({ services: [] }), specWith({}));
  assert.throws(() => specWith({ services: ['web'] }), /NAMESPACE\/NAME/);
  assert.throws(() => specWith({ services: ['x/a'], announce: 'route', ecmp: true }), /ecmp/);
  assert.deepEqual(needsConfirmation(spec, specWith({ services: ['x/a'] })), [
    `the Service x/b would lose the address ${vip}`,
  ]);
});

test('the VIP is recorded, but never allocated, so no grant can cover it', () => {
  const { commands, addresses } = run([service('a'), service('c')]);
  assert.deepEqual(addresses, [vip, '10.0.0.200']);
  assert.deepEqual(
    commands.flatMap(({ put }) => put.map(({ address }) => address)),
    ['10.0.0.200'],
  );
  const record = defined(
    commands.find(({ findings }) => findings?.vipServices),
    'the record',
  );
  assert.deepEqual(decodeCommand(encodeCommand(record)), record);
});

test('a pool serves the other family, and a request for another address', () => {
  const dual = service('a', { ipFamilies: ['IPv6', 'IPv4'] });
  const other = service('b', { loadBalancerIP: '10.0.0.202' });
  assert.deepEqual(run([dual, other]).addresses, [`fd00::200,${vip}`, '10.0.0.202']);
});

test('a port stays with the Service that has the address, and protocols do not collide', () => {
  const { addresses, problems } = run([service('a'), service('b', {}, vip)]);
  assert.deepEqual(addresses, ['', vip]);
  assert.match(`${problems[0]}`, /the Service x\/b has its port 80\/tcp/);
  const udp = service('b', { ports: [{ port: 6443, protocol: 'UDP' }] });
  assert.deepEqual(run([service('a'), udp]).addresses, [vip, vip]);
});

test('a refused Service keeps the pool address that it has', () => {
  const { addresses, problems } = run([service('a', { ports: [{ port: 7443 }] }, '10.0.0.201')]);
  assert.deepEqual(addresses, ['10.0.0.201']);
  assert.match(`${problems[0]}`, /Holdfast's agent has its port 7443/);
});

test('a voter that joins before its kubelet takes the address from no Service', () => {
  const services = [service('a', {}, vip), service('b', { ports: [{ port: 81 }] })];
  const { addresses, problems } = run(services, { nodes: [1] });
  assert.deepEqual(addresses, [vip, '']);
  assert.match(`${problems[0]}`, /is at risk: it can move to n2/);
  assert.deepEqual(run(services, { isIpvsMode: true }).addresses, ['', '']);
});

test("the Service that is edited to use another's port loses the address, even if older", () => {
  const b = service('b', { ports: [{ port: 81 }] }, vip);
  const { findings } = run([service('a', {}, vip), b]);
  const edited = [service('a', { ports: [{ port: 80 }, { port: 81 }] }, vip), b];
  const first = run(edited, { findings });
  assert.deepEqual(first.addresses, ['', vip]);
  assert.match(`${first.problems[0]}`, /the Service x\/b has its port 81/);
  // Its status still has the address for a moment.
  assert.deepEqual(run(edited, { findings: first.findings }).addresses, ['', vip]);
});

test('IPVS mode is remembered until kube-proxy shows another, or the cluster is connected again', () => {
  const services = [service('a')];
  const { findings, commands } = run(services, { isIpvsMode: true });
  const record = defined(commands.at(-1), 'the record');
  assert.deepEqual(decodeCommand(encodeCommand(record)), record);

  const rebooted = run(services, { findings, isIpvsMode: null });
  assert.deepEqual([rebooted.addresses, rebooted.findings.ipvsSeenBy], [[''], 'k']);
  assert.match(`${rebooted.problems}`, /IPVS mode.*kubernetes set`/);
  for (const given of [{ isIpvsMode: false }, { isIpvsMode: null, connectionId: 'new' }]) {
    const after = run(services, { findings, ...given });
    assert.deepEqual([after.addresses, after.findings.ipvsSeenBy], [[vip], undefined]);
  }
});
