/** The endpoint map, the plans for dead nodes, and what the leader and the members do with them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1EndpointSlice, V1Service } from '@kubernetes/client-node';
import { silentLogger } from '../../../src/base/log.ts';
import { MAX_PLAN_ITEMS, type NodePlan } from '../../../src/cluster/avoidance.ts';
import { Coordinator } from '../../../src/services/avoidance/coordinator.ts';
import {
  type EndpointMap,
  endpointMap,
  serviceSummary,
  sliceSummary,
} from '../../../src/services/avoidance/endpoint-map.ts';
import { Enforcer, type Rules } from '../../../src/services/avoidance/enforcer.ts';
import { decodeMap, encodeMap } from '../../../src/services/avoidance/map-codec.ts';
import { MapStore } from '../../../src/services/avoidance/map-store.ts';
import { planAvoidance } from '../../../src/services/avoidance/plan.ts';
import { ManualClock } from '../lb/manual-clock.ts';

type Endpoints = NonNullable<V1EndpointSlice['endpoints']>;

const kubelets = [1, 2, 3, 4].map((at) => {
  return { id: `id${at}`, node: `n${at}`, address: `10.0.0.${at}`, port: 10_250 };
});
const hosts = new Map(kubelets.map(({ address, node }) => [address, node]));

function pod(at: number, more: object = {}): Endpoints[number] {
  return { addresses: [`10.244.${at}.2`], nodeName: `n${at}`, ...more };
}

function service(name: string, spec: object = {}): V1Service {
  const ports = [{ name: 'http', port: 80 }];
  return {
    metadata: { namespace: 'a', name },
    spec: { clusterIPs: ['10.96.0.9'], ports, ...spec },
  };
}

function slice(name: string, endpoints: Endpoints, port = 'http'): V1EndpointSlice {
  const labels = {
    'kubernetes.io/service-name': name,
    'endpointslice.kubernetes.io/managed-by': 'endpointslice-controller.k8s.io',
  };
  const metadata = { namespace: 'a', labels };
  return { metadata, addressType: 'IPv4', endpoints, ports: [{ name: port }] };
}

function mapOf(services: readonly V1Service[], slices: readonly V1EndpointSlice[]): EndpointMap {
  return endpointMap({
    services: services.flatMap((it) => serviceSummary(it) ?? []),
    slices: slices.flatMap((it) => sliceSummary(it) ?? []),
    hosts,
    listsPods: true,
  });
}

/** What is avoided while these nodes are dead, as `ADDRESS:PORT>ENDPOINT`. */
function avoided(map: EndpointMap, ...dead: string[]): string[] {
  const unreachable = kubelets.filter(({ node }) => dead.includes(node));
  return planAvoidance({ map, kubelets: unreachable, avoids: true, resetNodes: [] })
    .plans.flatMap((plan) => plan.avoided)
    .map(({ address, port, endpoint }) => `${address}:${port}>${endpoint}`);
}

const web = mapOf([service('web')], [slice('web', [pod(1), pod(2), pod(3)])]);

test('each address of a Service avoids the dead endpoints of its own family', () => {
  const both = service('web', { clusterIPs: ['10.96.0.9', 'fd96::9'], externalIPs: ['10.9.9.9'] });
  both.status = { loadBalancer: { ingress: [{ ip: '10.0.0.200' }, { hostname: 'x' }] } };
  const ipv6 = slice('web', [pod(3, { addresses: ['fd44:3::2'] })]);
  assert.deepEqual(avoided(mapOf([both], [slice('web', [pod(1), pod(3)]), ipv6]), 'n3'), [
    '10.96.0.9:80>10.244.3.2',
    '10.9.9.9:80>10.244.3.2',
    '10.0.0.200:80>10.244.3.2',
  ]);
});

test('endpoints stay unless the proxy can choose a live one', () => {
  const zone = (name: string): object => ({ hints: { forZones: [{ name }] } });
  const cases: readonly (readonly [string, object, readonly V1EndpointSlice[]])[] = [
    ['the last one', {}, [slice('web', [pod(3)])]],
    ['affinity', { sessionAffinity: 'ClientIP' }, [slice('web', [pod(1), pod(3)])]],
    ['an unready other', {}, [slice('web', [pod(1, { conditions: { ready: false } }), pod(3)])]],
    ['another port', {}, [slice('web', [pod(1)], 'admin'), slice('web', [pod(3)])]],
    ['another zone', {}, [slice('web', [pod(1, zone('a')), pod(3, zone('b'))])]],
    ['a reused address', {}, [slice('web', [pod(3), pod(3, { nodeName: 'n1' })])]],
  ];
  for (const [why, spec, slices] of cases)
    assert.deepEqual(avoided(mapOf([service('web', spec)], slices), 'n3'), [], why);
  assert.deepEqual(avoided(web, 'n1', 'n2', 'n3'), []);
  assert.equal(avoided(web, 'n2', 'n3').length, 2);
});

test('a pod that is the last endpoint of one Service is still avoided for another', () => {
  const services = [service('all'), service('primary', { clusterIPs: ['10.96.0.8'] })];
  const map = mapOf(services, [slice('all', [pod(1), pod(3)]), slice('primary', [pod(3)])]);
  assert.deepEqual(avoided(map, 'n3'), ['10.96.0.9:80>10.244.3.2']);
  const input = { map, kubelets: kubelets.slice(2, 3), avoids: true, resetNodes: [] };
  assert.equal(planAvoidance(input).keptServices.get('n3'), 1);
});

test('an API server is on the node that has its address', () => {
  const servers = ['10.0.0.1', '10.0.0.3'].map((address) => ({ addresses: [address] }));
  const map = mapOf([service('kubernetes')], [slice('kubernetes', servers)]);
  assert.deepEqual(avoided(map, 'n3'), ['10.96.0.9:80>10.0.0.3']);
});

test('resets cover unready pods, but no reused address and none from a hand-written slice', () => {
  const written = slice('own', [pod(3, { addresses: ['10.244.1.7'] })]);
  written.metadata = { namespace: 'a', labels: { 'kubernetes.io/service-name': 'own' } };
  const reused = { addresses: ['10.244.3.9'] };
  const pods = [pod(3, { conditions: { ready: false } }), pod(3, reused), pod(1, reused)];
  const map = mapOf([], [slice('headless', pods), written]);
  const input = { map, kubelets: kubelets.slice(2, 3), avoids: false, resetNodes: ['n3'] };
  assert.partialDeepStrictEqual(planAvoidance(input).plans, [
    { avoided: [], resetPods: ['10.244.3.2'], resetHosts: ['10.0.0.3'] },
  ]);
  assert.equal(planAvoidance(input).plans[0]?.resetPods.length, 1);
});

test('5,000 Services fit the map, and a plan stays within what a member accepts', () => {
  const names = Array.from({ length: 5_000 }, (_, at) => `service-${at}`);
  const map = mapOf(
    names.map((name, at) => service(name, { clusterIPs: [`10.96.${at >> 8}.${at & 255}`] })),
    names.map((name) => slice(name, [pod(1), pod(2), pod(3), pod(4)])),
  );
  const bytes = encodeMap(map);
  assert.ok(bytes !== null && bytes.length < 100_000);
  assert.equal(avoided(decodeMap(bytes), 'n3', 'n4').length, MAX_PLAN_ITEMS);
  assert.equal(encodeMap({ ...map, routes: Array(5).fill(map.routes).flat() }), null);
});

test('voters get the map when it changes or they return, and a stale one is not used', async () => {
  const clock = new ManualClock();
  const sent: string[] = [];
  const store = new MapStore({ clock, send: async (id) => void sent.push(id) });
  const share = async (ids: string[], forMs: number): Promise<string[]> => {
    for (let at = 0; at < forMs; at += 100, await clock.advance(100)) store.share(ids);
    return sent.splice(0);
  };
  store.set({ kubelets, map: Buffer.from('1') });
  assert.deepEqual(await share(['a', 'b'], 10_000), ['a', 'b']);
  assert.deepEqual(await share(['a'], 1_000), []);
  assert.deepEqual(await share(['a', 'b'], 1_000), ['b']);
  store.set({ kubelets, map: Buffer.from('2') });
  assert.deepEqual(await share(['a', 'b'], 2_000), ['a', 'b']);
  await clock.advance(6 * 60_000);
  assert.deepEqual([store.map, store.kubelets], [null, []]);
});

test('the leader repeats its plans, resets after five seconds, and then withdraws', async () => {
  const clock = new ManualClock();
  const sent: (readonly [string, readonly NodePlan[]])[] = [];
  const coordinator = new Coordinator({
    clock,
    onChange: () => undefined,
    send: async (id, plans) => {
      sent.push([id, plans]);
      return { problem: id === 'id2' ? 'no' : '' };
    },
  });
  const map = encodeMap(web);
  const run = async (dead: string[], forMs: number): Promise<typeof sent> => {
    const nodes = { kubelets, silent: dead, unreachable: dead, dead };
    for (let at = 0; at < forMs; at += 100, await clock.advance(100))
      coordinator.update({ nodes, map, avoids: true, resets: true });
    return sent.splice(0);
  };
  assert.deepEqual(await run([], 5_000), []);
  const early = await run(['n3'], 4_900);
  assert.equal(early.map(([id]) => id).join(), Array(3).fill('id1,id2,id4').join());
  assert.ok(early.every(([, [plan]]) => plan?.avoided.length === 1 && !plan.resetPods[0]));
  assert.equal(coordinator.report().problem, 'on n2, no');
  assert.deepEqual((await run(['n3'], 500))[0]?.[1][0]?.resetPods, ['10.244.3.2']);
  const withdrawn = await run([], 10_000);
  assert.deepEqual(withdrawn, [
    ['id1', []],
    ['id2', []],
    ['id4', []],
  ]);

  const most = await run(['n2', 'n3', 'n4'], 10_000);
  assert.ok(most.length > 0 && most.every(([, plans]) => plans.every((it) => !it.resetPods[0])));
});

test('a member has rules only while it cannot reach the node and the plan is fresh', async () => {
  const clock = new ManualClock();
  const host = { isReached: true, rules: null as Rules | null, writes: 0 };
  const enforcer = new Enforcer({
    clock,
    log: silentLogger,
    proxyProblem: () => null,
    kernelAnswers: async () => host.isReached,
    kernel: async () => ({
      apply: async (rules) => void Object.assign(host, { rules, writes: host.writes + 1 }),
      remove: async () => void Object.assign(host, { rules: null }),
    }),
  });
  const input = { map: web, kubelets: kubelets.slice(2, 3), avoids: true, resetNodes: [] };
  const { plans } = planAvoidance(input);
  const repeat = async (): Promise<Rules | null> => {
    enforcer.set(plans);
    await clock.advance(3_000);
    return host.rules;
  };
  assert.equal(await repeat(), null);
  host.isReached = false;
  assert.equal((await repeat())?.avoided.length, 1);
  await repeat();
  assert.ok(host.writes > 1, 'the rules are renewed');
  host.isReached = true;
  assert.equal(await repeat(), null);
  host.isReached = false;
  await repeat();
  await clock.advance(10_000);
  assert.equal(host.rules, null);

  const [plan] = plans as [NodePlan];
  for (const wrong of [{ resetPods: ['1.2.3.4 }; flush ruleset'] }, { port: 0 }, { address: 'a' }])
    assert.throws(() => enforcer.set([{ ...plan, ...wrong }]), /a plan needs IP addresses/);
});
