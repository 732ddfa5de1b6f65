/** Which Services the controller leaves to another load balancer, and which it takes or keeps. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { noFindings } from '../../../src/cluster/state/controller-findings.ts';
import type { Answer } from '../../../src/services/controller/other-balancers.ts';
import type { ControllerConfig } from '../../../src/services/controller/protocol.ts';
import { reconcile } from '../../../src/services/controller/reconcile.ts';
import { summarizeService } from '../../../src/services/controller/service.ts';

const inPool = '10.0.0.202';
const outside = '10.0.0.50';
const firstFree = '10.0.0.200';
const left = 'OtherLoadBalancer';
const NOW_MS = 3_600_000;

interface Given {
  readonly managers?: readonly string[];
  readonly annotations?: Record<string, string>;
  readonly pool?: object;
  readonly allocated?: string;
  readonly allocatedAtMs?: number;
  readonly wasAllocated?: boolean;
  /** The spec of a Service without an address, whose result is returned instead. */
  readonly newcomer?: object;
}

/** The address that the Service gets, or else the reason. */
function decide(ip: string, answer: Answer, given: Given = {}): string | undefined {
  const { managers = ['other'], annotations = {}, allocated, allocatedAtMs, newcomer } = given;
  const settings = { loadBalancerClass: 'holdfast', isDefault: true };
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
      spec,
      status: { loadBalancer: { ingress: [{ ip }] }, conditions },
    },
  ];
  if (newcomer)
    objects.push({
      metadata: { namespace: 'x', name: 'b', uid: 'b' },
      spec: { ...spec, ...newcomer },
    });
  const use = { key: 'x/a', uid: 'a', ports: [] };
  const vip = { pool: 'p', services: [use], sharingKey: '', localMembers: null };
  const allocations = new Map(allocated ? [[allocated, { ...vip, address: allocated }]] : []);
  const { outcomes } = reconcile(config, allocations, {
    services: objects.flatMap((it) => summarizeService(it, settings) ?? []),
    nodes: [],
    slices: [],
    former: given.wasAllocated ? [{ ...use, address: ip, displacedBy: '', atWallMs: 0 }] : [],
    wallNowMs: NOW_MS,
    answersFor: (targets) => new Map(targets.map(({ address }) => [address, answer])),
  });
  return outcomes.at(-1)?.addresses[0] ?? outcomes.at(-1)?.problem?.reason;
}

test('an address in a pool is adopted only once it is known to be silent', () => {
  assert.equal(decide(inPool, 'checking'), undefined);
  assert.equal(decide(inPool, 'answered'), left);
  assert.equal(decide(inPool, 'unknown'), 'AddressUnverified');
  assert.equal(decide(inPool, 'silent'), inPool);
});

test('own addresses do not wait, nor those of routed, parked and shared pools', () => {
  assert.equal(decide(inPool, 'answered', { allocated: inPool }), inPool);
  assert.equal(decide(inPool, 'answered', { managers: ['holdfast'] }), inPool);
  for (const pool of [{ announce: 'bgp' }, { interface: 'none' }, { shared: 'standby' }])
    assert.equal(decide(inPool, 'answered', { pool }), inPool);
  assert.equal(decide(inPool, 'answered', { pool: { announce: 'bgp', arp: true } }), left);
});

test("an earlier installation's traces replace no address, but this cluster's records do", () => {
  const adopted = { managers: ['holdfast', 'other'], allocatedAtMs: 0 };
  const annotations = { 'metallb.io/ip-allocated-from-pool': 'p' };
  for (const traces of [adopted, { managers: ['holdfast'], annotations, allocatedAtMs: 0 }]) {
    assert.equal(decide(inPool, 'answered', traces), left);
    assert.equal(decide(outside, 'unknown', traces), left);
    assert.equal(decide(outside, 'silent', traces), 'AddressNotAllowed');
    assert.equal(decide(outside, 'silent', { ...traces, allocated: outside }), firstFree);
    assert.equal(decide(outside, 'silent', { ...traces, wasAllocated: true }), firstFree);
    // After a restore, the status is newer than the allocation.
    assert.equal(decide(inPool, 'answered', { ...traces, allocated: firstFree }), inPool);
  }
  const givenBack = { managers: adopted.managers, wasAllocated: true };
  assert.equal(decide(inPool, 'answered', givenBack), left);
});

test("only Holdfast's own annotation asks for another address, once the old one is silent", () => {
  const own = { annotations: { 'holdfast/pool': 'p' } };
  assert.equal(decide(outside, 'answered', own), left);
  assert.equal(decide(outside, 'silent', own), firstFree);
  const annotations = { 'metallb.io/address-pool': 'p' };
  assert.equal(decide(outside, 'silent', { annotations }), 'AddressNotAllowed');
});

test('a new Service is yielded, and an established one keeps its allocation', () => {
  assert.equal(decide(outside, 'answered', { allocated: inPool }), left);
  assert.equal(decide(outside, 'answered', { allocated: inPool, allocatedAtMs: NOW_MS - 1 }), left);
  assert.equal(decide(outside, 'answered', { allocated: inPool, allocatedAtMs: 0 }), inPool);
});

test('a pool that the other load balancer uses serves only the Services that it ignores', () => {
  const ofClass = { loadBalancerClass: 'holdfast' };
  assert.equal(decide(inPool, 'answered', { newcomer: {} }), left);
  assert.equal(decide(outside, 'answered', { newcomer: {} }), firstFree);
  assert.equal(decide(inPool, 'answered', { newcomer: ofClass }), firstFree);
  const annotations = { 'metallb.io/ip-allocated-from-pool': 'p' };
  assert.equal(decide(outside, 'answered', { annotations, newcomer: {} }), left);
  const newcomer = { ...ofClass, loadBalancerIP: inPool };
  assert.equal(decide(inPool, 'answered', { newcomer }), 'AddressConflict');
});
