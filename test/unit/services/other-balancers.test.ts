/** Which Services the controller leaves to another load balancer, and which it takes or keeps. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import type { Answer } from '../../../src/services/controller/foreign-addresses.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { type Service, summarizeService } from '../../../src/services/controller/service.ts';
import { summarizeSlice } from '../../../src/services/controller/topology.ts';
import { takeoverCommand } from '../../../src/services/controller/wait-problems.ts';
import { type AnswersDeps, findAnswers } from '../../../src/services/probe/answers.ts';

const inPool = '10.0.0.202';
const outside = '10.0.0.50';
const firstFree = '10.0.0.200';
const left = 'OtherLoadBalancer';
const byDevice = { mac: '02:00:00:00:00:01' };
const byNode = { ...byDevice, host: 'n1' };
const NOW_MS = 3_600_000;

interface Given {
  readonly managers?: readonly string[];
  readonly annotations?: Record<string, string>;
  readonly pool?: object;
  readonly spec?: object;
  readonly ownClass?: string;
  readonly hasWaited?: boolean;
  readonly wasRestored?: boolean;
  readonly allocated?: string;
  readonly allocatedAtMs?: number;
  readonly wasAllocated?: boolean;
  /** The spec of a Service without an address, whose result is returned instead. */
  readonly newcomer?: object;
  /** The pod of that Service is not ready. */
  readonly isStarting?: boolean;
  /** Collects the UIDs of the Services whose head start is running. */
  readonly timed?: string[];
}

/** The address that the Service gets, or else the reason. */
function decide(ip: string, answer: Answer, given: Given = {}): string | undefined {
  const outcome = outcomeOf(ip, answer, given);
  return outcome?.addresses[0] ?? outcome?.problem?.reason;
}

function outcomeOf(ip: string, answer: Answer, given: Given) {
  const { managers = ['other'], annotations = {}, allocated, allocatedAtMs, newcomer } = given;
  const settings = { loadBalancerClass: given.ownClass ?? 'holdfast', isDefault: true };
  const pool = { name: 'p', addresses: ['10.0.0.200/30'], namespaces: [], autoAssign: true };
  const config = {
    connection: { ...settings, apiServers: [], nonMemberNodes: [] },
    pools: [{ ...pool, interface: null, ...given.pool }],
    members: [],
    vips: [],
    backends: [],
    findings: noFindings,
    format: 11,
  } as unknown as ControllerConfig;
  const fieldsV1 = { 'f:status': { 'f:loadBalancer': { 'f:ingress': {} } } };
  const managedFields = managers.map((manager) => ({ manager, subresource: 'status', fieldsV1 }));
  const met = { type: 'holdfast.io/Allocated', status: 'True', reason: 'Pool', message: 'p' };
  const conditions =
    allocatedAtMs === undefined ? [] : [{ ...met, lastTransitionTime: new Date(allocatedAtMs) }];
  const spec = { type: 'LoadBalancer' };
  const objects: V1Service[] = [
    {
      metadata: { namespace: 'x', name: 'a', uid: 'a', annotations, managedFields },
      spec: { ...spec, ...given.spec },
      status: { loadBalancer: { ingress: [{ ip }] }, conditions },
    },
  ];
  if (newcomer)
    objects.push({
      metadata: { namespace: 'x', name: 'b', uid: 'b' },
      spec: { ...spec, ...newcomer },
    });
  const slice = summarizeSlice({
    metadata: { namespace: 'x', name: 'b', labels: { 'kubernetes.io/service-name': 'b' } },
    addressType: 'IPv4',
    endpoints: [
      { addresses: ['10.244.0.2'], nodeName: 'n1', conditions: { ready: !given.isStarting } },
    ],
  });
  const use = { key: 'x/a', uid: 'a', ports: [] };
  const vip = { pool: 'p', services: [use], sharingKey: '', localMembers: null };
  const allocations = new Map(allocated ? [[allocated, { ...vip, address: allocated }]] : []);
  const { outcomes } = reconcile(config, allocations, {
    services: objects.flatMap((it) => summarizeService(it, settings) ?? []),
    nodes: [],
    slices: slice ? [slice] : [],
    former: given.wasAllocated ? [{ ...use, address: ip, displacedBy: '', atWallMs: 0 }] : [],
    wallNowMs: NOW_MS,
    stillWaiting: (uids) => {
      given.timed?.push(...uids);
      return new Set(given.hasWaited ? [] : uids);
    },
    wasRestored: () => given.wasRestored === true,
    answersFor: (targets) => new Map(targets.map(({ address }) => [address, answer])),
  });
  return outcomes.at(-1);
}

test('an address in a pool is adopted only once it is known to be silent', () => {
  assert.equal(decide(inPool, 'checking'), undefined);
  assert.equal(decide(inPool, byNode), left);
  assert.equal(decide(inPool, 'unknown'), 'AddressUnverified');
  assert.equal(decide(inPool, 'silent'), inPool);
});

test('own addresses do not wait, nor those of routed, parked and shared pools', () => {
  assert.equal(decide(inPool, byNode, { allocated: inPool }), inPool);
  assert.equal(decide(inPool, byNode, { managers: ['holdfast'] }), inPool);
  for (const pool of [{ announce: 'bgp' }, { interface: 'none' }, { shared: 'standby' }])
    assert.equal(decide(inPool, byNode, { pool }), inPool);
  assert.equal(decide(inPool, byNode, { pool: { announce: 'bgp', arp: true } }), left);
});

test("an earlier installation's traces replace no address, but this cluster's records do", () => {
  const adopted = { managers: ['holdfast', 'other'], allocatedAtMs: 0 };
  const annotations = { 'metallb.io/ip-allocated-from-pool': 'p' };
  for (const traces of [adopted, { managers: ['holdfast'], annotations, allocatedAtMs: 0 }]) {
    assert.equal(decide(inPool, byNode, traces), left);
    assert.equal(decide(outside, 'unknown', traces), 'AddressNotAllowed');
    assert.equal(decide(outside, 'silent', traces), 'AddressNotAllowed');
    assert.equal(decide(outside, 'silent', { ...traces, allocated: outside }), firstFree);
    assert.equal(decide(outside, 'silent', { ...traces, wasAllocated: true }), firstFree);
    // After a restore, the status is newer than the allocation.
    assert.equal(decide(inPool, byNode, { ...traces, allocated: firstFree }), inPool);
  }
  const givenBack = { managers: adopted.managers, wasAllocated: true };
  assert.equal(decide(inPool, byNode, givenBack), left);
});

test("only Holdfast's own annotation asks for another address, once the old one is silent", () => {
  const own = { annotations: { 'holdfast/pool': 'p' } };
  assert.equal(decide(outside, byNode, own), left);
  assert.equal(decide(outside, 'silent', own), firstFree);
  const annotations = { 'metallb.io/address-pool': 'p' };
  assert.equal(decide(outside, 'silent', { annotations }), 'AddressNotAllowed');
});

test('a new Service is yielded, and an established one keeps its allocation', () => {
  assert.equal(decide(outside, byNode, { allocated: inPool }), left);
  assert.equal(decide(outside, byNode, { allocated: inPool, allocatedAtMs: NOW_MS - 1 }), left);
  assert.equal(decide(outside, byNode, { allocated: inPool, allocatedAtMs: 0 }), inPool);
});

test('a pool that the other load balancer uses serves only the Services that it ignores', () => {
  const ofClass = { loadBalancerClass: 'holdfast' };
  assert.equal(decide(inPool, byNode, { newcomer: {} }), left);
  assert.equal(decide(outside, byNode, { newcomer: {} }), firstFree);
  assert.equal(decide(inPool, byNode, { newcomer: ofClass }), firstFree);
  const annotations = { 'metallb.io/ip-allocated-from-pool': 'p' };
  assert.equal(decide(outside, byNode, { annotations, newcomer: {} }), left);
  const newcomer = { ...ofClass, loadBalancerIP: inPool };
  assert.equal(decide(inPool, byNode, { newcomer }), 'AddressConflict');
});

test('only MetalLB on a node keeps a new Service waiting after the head start', () => {
  const plain = { newcomer: {}, hasWaited: true };
  const metalLb = { ...plain, annotations: { 'metallb.io/ip-allocated-from-pool': 'p' } };
  assert.equal(decide(inPool, byNode, metalLb), left);
  assert.equal(decide(inPool, byNode, plain), firstFree);
  for (const answer of [byDevice, { ...byNode, configured: '32 dev eth0' }, { mac: '' }]) {
    assert.equal(decide(inPool, answer, { ...metalLb, hasWaited: false }), left);
    assert.equal(decide(inPool, answer, metalLb), firstFree);
  }
});

test('beside kube-vip, a new Service waits for as long as its pod starts', () => {
  const onInterface = { ...byNode, configured: '32 dev eth0' };
  const newcomer = { loadBalancerIP: firstFree };
  const timed: string[] = [];
  const given = { managers: ['kube-vip'], newcomer, hasWaited: true, isStarting: true, timed };
  assert.equal(decide(inPool, onInterface, given), left);
  assert.deepEqual(timed, [], 'its head start has not begun');
});

test('a Service without endpoints is told the remedy, and waits only for a node', () => {
  const given = { managers: ['kube-vip'], newcomer: {}, hasWaited: true, isStarting: true };
  const leftover = { ...byNode, configured: '32 dev eth0' };
  assert.match(
    `${outcomeOf(inPool, leftover, given)?.problem?.message}`,
    /ready endpoint.*`ip address del 10.0.0.202\/32 dev eth0` on n1/,
  );
  assert.equal(decide(inPool, byDevice, given), firstFree);
  const newcomer = { loadBalancerClass: 'holdfast' };
  assert.equal(decide(inPool, leftover, { ...given, newcomer }), firstFree);
});

test('a Service can leave an address that a device has or that cannot be probed', () => {
  const given = { spec: { loadBalancerIP: firstFree }, hasWaited: true };
  for (const address of [inPool, outside]) {
    assert.equal(decide(address, byDevice, given), firstFree);
    assert.equal(decide(address, byDevice, { ...given, hasWaited: false }), 'AddressInUse');
    assert.equal(decide(address, 'unknown', { ...given, hasWaited: false }), firstFree);
    assert.equal(decide(address, byNode, given), left);
  }
});

test('no request makes a Service adopt an address that may be in use', () => {
  for (const answer of [byDevice, 'unknown'] as const) {
    for (const annotations of [
      { 'holdfast/pool': 'p' },
      { 'holdfast/pool': 'missing' },
      { 'holdfast/addresses': outside },
    ])
      assert.match(
        `${decide(inPool, answer, { annotations, hasWaited: true })}`,
        /^Address|^NoPool/,
      );
  }
});

test('one write costs no allocation, and none does with a class', () => {
  const given = { allocated: inPool };
  for (const answer of ['checking', 'silent', 'unknown', byDevice] as const)
    assert.equal(decide(outside, answer, given), inPool);
  assert.equal(decide(outside, 'unknown', { ...given, wasRestored: true }), 'AddressNotAllowed');
  const annotations = { 'metallb.io/ip-allocated-from-pool': 'p' };
  assert.equal(decide(outside, 'checking', { ...given, annotations }), undefined);
  const spec = { loadBalancerClass: 'holdfast' };
  assert.equal(decide(outside, byNode, { ...given, spec, wasRestored: true }), inPool);
  assert.equal(decide(outside, 'unknown', { spec }), 'AddressNotAllowed');
  assert.equal(decide(inPool, byNode, { spec }), left);
});

test('a custom class yields to any controller that writes the status again', () => {
  const ownClass = 'example.com/l2';
  const given = { ownClass, spec: { loadBalancerClass: ownClass }, allocated: inPool };
  assert.equal(decide(outside, byNode, { ...given, wasRestored: true }), left);
});

test('one write costs a custom class no address, unless MetalLB has annotated the Service', () => {
  const ownClass = 'example.com/l2';
  const given = { ownClass, spec: { loadBalancerClass: ownClass }, allocated: inPool };
  for (const answer of ['checking', 'silent', 'unknown', byDevice, byNode] as const)
    assert.equal(decide(outside, answer, given), inPool);
  const annotations = { 'metallb.io/ip-allocated-from-pool': 'p' };
  assert.equal(decide(outside, byNode, { ...given, annotations }), left);
});

test('a class that was taken over from Cilium yields to it, although it annotates nothing', () => {
  const ownClass = 'io.cilium/l2-announcer';
  const given = { ownClass, spec: { loadBalancerClass: ownClass }, allocated: inPool };
  assert.equal(decide(outside, byNode, { ...given, managers: ['cilium-operator-lb-ipam'] }), left);
});

test('the command that takes a Service over also overrides its own request', () => {
  const commandFor = (more: Partial<Service>): string =>
    takeoverCommand({ namespace: 'x', name: 'a', pool: '', requested: [], ...more } as Service);
  assert.match(commandFor({}), /--subresource=status/);
  for (const more of [{ pool: 'q' }, { requested: [outside] }])
    assert.match(commandFor(more), /holdfast\/addresses=/);
  const annotations = { 'holdfast/addresses': firstFree };
  for (const given of [
    { annotations, spec: { loadBalancerIP: outside } },
    { annotations: { ...annotations, 'metallb.io/address-pool': 'q' } },
  ])
    assert.equal(decide(outside, 'unknown', given), firstFree);
});

test("a host that answers on two NICs is known by its member's MAC", async () => {
  const mac = '02:00:00:00:00:09';
  const deps = {
    places: () => ({
      links: [{ name: 'eth0', mac: '02:00:00:00:00:05', up: true }],
      place: () => ({ interface: 'eth0' }),
      memberMacs: new Set([mac]),
    }),
    link: { probe: async () => new Map([[inPool, [byDevice.mac, mac]]]) },
  } as unknown as AnswersDeps;
  assert.deepEqual([...(await findAnswers(deps, [inPool], () => 'p'))], [[inPool, { mac }]]);
});
