/** Placement of Service VIPs, run to its end on the replicated state. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { allVips, type Host, place } from '../../../src/cluster/grants/placement.ts';
import { apply } from '../../../src/cluster/state/apply.ts';
import { decodeState, encodeState } from '../../../src/cluster/state/codec.ts';
import {
  type Allocation,
  noServices,
  type ServiceState,
  withAllocations,
  withPlacement,
} from '../../../src/cluster/state/services.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';

const steady: Host = { standing: 'steady', refuses: new Set() };

function hostsOf(count: number): Map<string, Host> {
  return new Map(Array.from({ length: count }, (_, at) => [`n${at}`, steady]));
}

function allocated(count: number, localMembers: Allocation['localMembers'] = null): ServiceState {
  const put = Array.from({ length: count }, (_, at) => ({
    address: `10.1.${at >> 8}.${at & 255}`,
    pool: 'pool',
    services: [{ key: `default/s${at}`, uid: `u${at}`, ports: [{ protocol: 'tcp', port: 80 }] }],
    sharingKey: '',
    localMembers,
  }));
  return withAllocations(noServices, { type: 'set-allocations', put, remove: [], excludedIds: [] });
}

function settled(
  from: ServiceState,
  hosts: ReadonlyMap<string, Host>,
  isReleased = true,
): ServiceState {
  let services = from;
  for (let index = 1; index < 200; index++) {
    const steps = place(services, hosts, () => isReleased);
    if (steps.revoke.length + steps.assign.length === 0) return services;
    const command = { type: 'place-vips', ...steps, grantMs: null } as const;
    services = withPlacement(services, command, index, new Set(hosts.keys()));
  }
  return assert.fail('placement does not converge');
}

function loads({ assignments }: ServiceState, hosts: ReadonlyMap<string, Host>): number[] {
  const owners = [...assignments.values()].filter(({ revoked }) => !revoked);
  return [...hosts.keys()].map((id) => owners.filter(({ owner }) => owner === id).length);
}

test('1,000 VIPs spread evenly over 100 hosts, and a lost host moves only its own', () => {
  const hosts = hostsOf(100);
  const before = settled(allocated(1_000), hosts);
  assert.deepEqual(new Set(loads(before, hosts)), new Set([10]));

  hosts.delete('n7');
  const after = settled(before, hosts);

  const moved = [...before.assignments].filter(([vip, it]) => after.assignments.get(vip) !== it);
  assert.deepEqual(
    moved.map(([, { owner }]) => owner),
    Array(10).fill('n7'),
  );
  assert.deepEqual(new Set(loads(after, hosts)), new Set([10, 11]));
});

test('a returning host takes VIPs from others only once it is steady', () => {
  const before = settled(allocated(90), hostsOf(2));
  const hosts = hostsOf(3).set('n2', { ...steady, standing: 'recent' });
  assert.equal(settled(before, hosts), before);
  assert.deepEqual(loads(settled(before, hostsOf(3)), hosts), [30, 30, 30]);
});

test('a host that refuses one VIP keeps its share of the others', () => {
  const hosts = hostsOf(2).set('n0', { ...steady, refuses: new Set(['10.1.0.0']) });
  const after = settled(settled(allocated(6), hostsOf(2)), hosts);
  assert.equal(after.assignments.get('10.1.0.0')?.owner, 'n1');
  assert.deepEqual(loads(after, hosts), [3, 3]);
});

test('a revoked VIP has no owner until it is released', () => {
  const hosts = hostsOf(2).set('n0', { ...steady, refuses: new Set([allVips]) });
  const waiting = settled(settled(allocated(4), hostsOf(2)), hosts, false);
  assert.deepEqual(loads(waiting, hosts), [0, 2]);
  assert.deepEqual(loads(settled(waiting, hosts), hosts), [0, 4]);
});

test('an excluded host holds only what no other can', () => {
  const hosts = hostsOf(2);
  const alone = settled({ ...allocated(4), excludedIds: ['n0'] }, hostsOf(1));
  assert.deepEqual(loads(alone, hosts), [4, 0]);
  assert.deepEqual(loads(settled(alone, hosts), hosts), [0, 4]);
  const local = { ...allocated(4, ['n0']), excludedIds: ['n0'] };
  assert.deepEqual(loads(settled(local, hosts), hosts), [4, 0]);
});

test('a member that is not a Kubernetes node holds nothing, even if all nodes are excluded', () => {
  const hosts = hostsOf(2);
  const services = { ...settled(allocated(4), hosts), excludedIds: ['n0'], nodeIds: ['n0'] };
  assert.deepEqual(loads(settled(services, hosts), hosts), [4, 0]);
});

test('a snapshot keeps allocations, assignments and revocations', () => {
  const services = settled(settled(allocated(4), hostsOf(1)), hostsOf(2));
  assert.equal(services.revokedAt.size, 1);
  assert.deepEqual(decodeState(encodeState({ ...emptyState, services })).services, services);
});

test('the spec cannot take an address that a member may still hold for a Service', () => {
  const services = { ...settled(allocated(1), hostsOf(1)), allocations: new Map() };
  const vips = [{ address: '10.1.0.0', interface: null, onConflict: 'defend' }] as const;
  const spec = { ...emptyState.spec, vips };
  const { result } = apply(
    { ...emptyState, services },
    { type: 'set-spec', spec, expectedRevision: null },
    9,
  );
  assert.equal(result.ok ? null : result.code, 'address-in-use');
});
