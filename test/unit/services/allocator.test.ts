/** Which Service gets which address, from Service objects as the API server sends them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1ServiceSpec } from '@kubernetes/client-node';
import fc from 'fast-check';
import { poolContains } from '../../../src/cluster/spec/pools.ts';
import type { PoolSpec } from '../../../src/cluster/spec/spec.ts';
import { MAX_ALLOCATIONS } from '../../../src/cluster/state/services.ts';
import { AddressMemory } from '../../../src/services/controller/address-memory.ts';
import {
  allocate,
  type Plan,
  type ProbeResults,
} from '../../../src/services/controller/allocator.ts';
import { withExternalPorts } from '../../../src/services/controller/external-ips.ts';
import { type Service, summarizeService } from '../../../src/services/controller/service.ts';

interface Options extends V1ServiceSpec {
  readonly annotations?: Record<string, string>;
  readonly namespace?: string;
  readonly ingress?: string;
  readonly port?: number;
}

function service(name: string, options: Options = {}): Service {
  const { annotations = {}, namespace = 'default', ingress, port = 80, ...spec } = options;
  const object = {
    metadata: { name, uid: name, namespace, annotations },
    spec: { type: 'LoadBalancer', ports: [{ port }], ...spec },
    status: { loadBalancer: { ingress: ingress ? [{ ip: ingress }] : [] } },
  };
  const summary = summarizeService(object, { loadBalancerClass: 'holdfast', isDefault: true });
  assert.ok(summary);
  return summary;
}

function pool(name: string, range: string, rest: Partial<PoolSpec> = {}): PoolSpec {
  return { name, addresses: [range], namespaces: [], interface: null, autoAssign: true, ...rest };
}

const main = pool('main', '10.0.0.1-10.0.0.4');
const vip = '10.0.0.1';
const annotations = { 'holdfast/sharing-key': 'k' };

function plan(services: readonly Service[], before?: Plan, pools = [main]): Plan {
  const allocations = before?.allocations ?? new Map();
  return allocate({
    services,
    allocations,
    pools,
    reserved: new Set([vip]),
    membersWithEndpoint: () => ['n1'],
  });
}

function results({ outcomes }: Plan): string[] {
  return outcomes.map(({ addresses, problem }) => [...addresses, problem?.reason].join(' ').trim());
}

test('adoption comes before requests, and requests before free addresses', () => {
  const services = [
    service('a'),
    service('b'),
    service('c', { loadBalancerIP: '10.0.0.2' }),
    service('d', { loadBalancerIP: '10.0.0.3' }),
    service('e', { ingress: '10.0.0.2' }),
  ];
  assert.deepEqual(results(plan(services)), [
    '10.0.0.4',
    'PoolExhausted',
    'AddressConflict',
    '10.0.0.3',
    '10.0.0.2',
  ]);
});

test('the annotations of kube-vip and MetalLB request addresses', () => {
  for (const name of [
    'kube-vip.io/loadbalancerIPs',
    'metallb.io/loadBalancerIPs',
    'metallb.universe.tf/loadBalancerIPs',
  ]) {
    const requesting = service('a', { annotations: { [name]: '10.0.0.4' } });
    assert.deepEqual(results(plan([requesting])), ['10.0.0.4']);
  }
});

test('a dual-stack Service takes both addresses from one pool if one can serve it', () => {
  const both = { ...pool('both', ''), addresses: ['10.0.1.1-10.0.1.2', 'fd01::1'] };
  const pools = [main, pool('six', 'fd00::1-fd00::9'), both];
  const dual = (name: string, options: Options = {}): Service =>
    service(name, { ipFamilies: ['IPv4', 'IPv6'], ...options });
  const addresses = (services: Service[], before?: Plan): string[] =>
    results(plan(services, before, pools));

  assert.deepEqual(addresses([dual('a'), dual('b')]), ['10.0.1.1 fd01::1', '10.0.0.2 fd00::1']);
  assert.deepEqual(addresses([dual('a', { ipFamilies: ['IPv6', 'IPv4'] })]), ['fd01::1 10.0.1.1']);
  assert.deepEqual(addresses([dual('a', { loadBalancerIP: '10.0.1.2' })]), ['10.0.1.2 fd01::1']);
  assert.deepEqual(addresses([dual('a', { loadBalancerIP: 'fd01::1' })]), ['10.0.1.1 fd01::1']);
  const split = plan([dual('a')], undefined, pools.slice(0, 2));
  assert.deepEqual(addresses([dual('a')], split), ['10.0.0.2 fd00::1']);
  const partners = [service('a', { annotations }), dual('b', { annotations, port: 81 })];
  assert.deepEqual(addresses(partners), ['10.0.0.2', '10.0.0.2 fd00::1']);
});

test('of two Local Services on one address, the later one loses it if their selectors differ', () => {
  const local = (name: string, port: number, app: string): Service =>
    service(name, { annotations, port, externalTrafficPolicy: 'Local', selector: { app } });
  const before = plan([local('a', 80, 'web'), local('b', 81, 'web')]);
  const after = (a: string, b: string): string[] =>
    results(plan([local('a', 80, a), local('b', 81, b)], before));
  assert.deepEqual(after('new', 'web'), ['10.0.0.2', '10.0.0.3']);
  assert.deepEqual(after('web', 'new'), ['10.0.0.2', '10.0.0.3']);
  assert.deepEqual(after('new', 'new'), ['10.0.0.2', '10.0.0.2']);
});

test('a Service chooses one of the interfaces that its pool lists', () => {
  const pools = [main, pool('links', '10.0.1.1-10.0.1.4', { interfaces: ['eth0', 'eth1'] })];
  const on = (name: string, link: string, port = 80): Service =>
    service(name, { port, annotations: { ...annotations, 'kube-vip.io/serviceInterface': link } });
  const seen = (...services: Service[]): unknown[] => {
    const result = plan(services, undefined, pools);
    return [...results(result), ...[...result.allocations.values()].map((it) => it.interface)];
  };
  assert.deepEqual(seen(on('a', 'eth1')), ['10.0.1.1', 'eth1']);
  assert.deepEqual(seen(on('a', 'auto')), ['10.0.0.2', undefined]);
  assert.deepEqual(seen(on('a', 'eth9')), ['10.0.0.2 InterfaceNotInPool', undefined]);
  const warned = '10.0.1.1 InterfaceNotInPool';
  assert.deepEqual(seen(on('a', 'eth1'), on('b', 'eth0', 81)), [warned, warned, undefined]);
});

test('a changed request moves the Service, and an impossible one leaves its address', () => {
  const before = plan([service('a')]);
  const after = ['10.0.0.4', vip, '10.9.9.9', 'x', 'fd00::1'].flatMap((loadBalancerIP) =>
    results(plan([service('a', { loadBalancerIP })], before)),
  );
  const [denied, invalid] = ['10.0.0.2 AddressNotAllowed', '10.0.0.2 InvalidRequest'];
  assert.deepEqual(after, ['10.0.0.4', denied, denied, invalid, invalid]);
});

test('addresses of another load balancer are neither reused nor replaced', () => {
  const services = [
    service('a', { loadBalancerClass: 'other', ingress: '10.0.0.2' }),
    service('b'),
    service('c', { loadBalancerIP: '10.0.0.2' }),
    service('d', { ingress: '10.9.9.9' }),
  ];
  assert.deepEqual(results(plan(services)), ['10.0.0.3', 'AddressConflict', 'AddressNotAllowed']);
});

test('a namespace prefers its own pool, which no other can use', () => {
  const pools = [
    pool('manual', '10.0.2.1', { autoAssign: false }),
    main,
    pool('team', '10.0.1.1', { namespaces: ['team'] }),
  ];
  const services = [
    service('a', { loadBalancerIP: '10.0.1.1' }),
    service('b', { annotations: { 'holdfast/pool': 'team' } }),
    service('c'),
    service('d', { annotations: { 'metallb.io/address-pool': 'manual' } }),
    service('e', { namespace: 'team' }),
  ];
  assert.deepEqual(results(plan(services, undefined, pools)), [
    'AddressNotAllowed',
    'NoPool',
    '10.0.0.2',
    '10.0.2.1',
    '10.0.1.1',
  ]);
});

test('RequireDualStack gets both families or none; PreferDualStack gets what there is', () => {
  const services = ['Require', 'Require', 'Prefer'].map((policy, i) =>
    service(`s${i}`, { ipFamilies: ['IPv6', 'IPv4'], ipFamilyPolicy: `${policy}DualStack` }),
  );
  assert.deepEqual(results(plan(services, undefined, [main, pool('six', 'fd00::1')])), [
    'fd00::1 10.0.0.2',
    'PoolExhausted',
    '10.0.0.3',
  ]);
});

test('of the later Services on an address, the one whose edit ends the sharing moves', () => {
  const [a, c] = [service('a', { annotations, port: 79 }), service('c', { annotations, port: 81 })];
  const before = plan([a, service('b', { annotations }), c]);
  assert.deepEqual(results(before), ['10.0.0.2', '10.0.0.2', '10.0.0.2']);
  for (const edit of [{ port: 81 }, { annotations: {} }, { externalTrafficPolicy: 'Local' }]) {
    const b = service('b', { annotations, ingress: '10.0.0.2', ...edit });
    assert.deepEqual(results(plan([a, b, c], before)), ['10.0.0.2', '10.0.0.3', '10.0.0.2']);
  }
});

test('Services swap addresses, unless one of them cannot move', () => {
  const requesting = (...hosts: number[]): Service[] =>
    hosts.map((host, i) =>
      service(`s${i}`, { loadBalancerIP: `10.0.0.${host}`, ingress: `10.0.0.${i + 2}` }),
    );
  const before = plan(requesting(2, 3, 4));
  const after = (...hosts: number[]): string[] => results(plan(requesting(...hosts), before));
  assert.deepEqual(after(3, 4, 2), ['10.0.0.3', '10.0.0.4', '10.0.0.2']);
  assert.deepEqual(after(3, 2, 2), ['10.0.0.3', '10.0.0.2', '10.0.0.4 AddressConflict']);
  assert.deepEqual(after(3, 4, 4), [
    '10.0.0.2 AddressConflict',
    '10.0.0.3 AddressConflict',
    '10.0.0.4',
  ]);
});

function probedPlan(services: Service[], probes: ProbeResults, before = plan([])): Plan {
  const pools = [pool('main', '10.0.0.0/16')];
  const { allocations } = before;
  const membersWithEndpoint = (): string[] => [];
  return allocate({
    services,
    allocations,
    pools,
    probes,
    reserved: new Set(),
    membersWithEndpoint,
  });
}

test('hundreds of new addresses are probed at once, and allocated only afterwards', () => {
  const services = Array.from({ length: 300 }, (_, i) => service(`s${i}`));
  services.push(service('x', { annotations }), service('y', { annotations, port: 81 }));
  const waiting = probedPlan(services, { inUse: new Map(), isProbed: () => false });
  assert.deepEqual([waiting.allocations.size, new Set(results(waiting))], [0, new Set([''])]);
  const free = new Set(waiting.unprobed.map(({ address }) => address));
  const done = probedPlan(services, { inUse: new Map(), isProbed: (it) => free.has(it) });
  assert.deepEqual([free.size, new Set(done.allocations.keys()), done.unprobed], [301, free, []]);
});

test('the later Services keep a shared address that the first one leaves with its key', () => {
  const b = service('b', { annotations, port: 81, ingress: '10.0.0.2' });
  const before = plan([service('a', { annotations }), b]);
  const a = service('a', { loadBalancerIP: '10.0.0.4', ingress: '10.0.0.2' });
  assert.deepEqual(results(plan([a, b], before)), ['10.0.0.4', '10.0.0.2']);
  const probes = { inUse: new Map(), isProbed: () => false };
  assert.deepEqual(results(probedPlan([a, b], probes, before)), ['', '10.0.0.2']);
});

test('a probe neither delays nor rejects an adoption, and a Service keeps its address meanwhile', () => {
  const inUse = new Map(['10.0.0.2', '10.0.0.3'].map((address) => [address, 'is in use']));
  const probes = { inUse, isProbed: () => false };
  const services = [
    service('a', { ingress: '10.0.0.2', loadBalancerIP: '10.0.0.2' }),
    service('b', { loadBalancerIP: '10.0.0.3' }),
    service('c', { ingress: '10.0.0.4', loadBalancerIP: '10.0.0.5' }),
  ];
  const result = probedPlan(services, probes);
  assert.deepEqual(results(result), ['10.0.0.2', 'AddressInUse', '10.0.0.4']);
  assert.deepEqual(result.unprobed, [{ address: '10.0.0.5', pool: 'main' }]);
});

test('externalIPs open ports of a VIP, within the namespaces of its pool', () => {
  const pools = [{ ...main, namespaces: ['default'] }];
  const externalIPs = ['10.0.0.2', '10.0.0.4'];
  const services = [
    service('a'),
    service('b', { externalIPs, port: 81 }),
    service('c', { externalIPs, port: 82, type: 'ClusterIP' }),
    service('d', { externalIPs, port: 83, type: 'ClusterIP', namespace: 'other' }),
  ];
  const first = plan(services, undefined, pools);
  const { allocations } = withExternalPorts(first.allocations, services, pools, undefined);
  const ports = [...allocations.values()].map((it) =>
    it.services.map(({ ports }) => ports[0]?.port),
  );
  assert.deepEqual(ports, [[80, 81, 82], [81]]);
  const later = plan(services.slice(1), { ...first, allocations }, pools);
  assert.deepEqual([...later.allocations.keys()], ['10.0.0.3']);
});

test('the cluster-wide limit affects only the Services beyond it', () => {
  const services = Array.from({ length: MAX_ALLOCATIONS + 1 }, (_, i) => service(`s${i}`));
  const { allocations, outcomes } = plan(services, undefined, [pool('large', '10.0.0.0/8')]);
  assert.equal(allocations.size, MAX_ALLOCATIONS);
  assert.equal(outcomes.filter(({ problem }) => problem !== null).length, 1);
});

test('any history of edits converges, without leaks, duplicates or forbidden addresses', () => {
  const address = fc.integer({ min: 1, max: 5 }).map((host) => `10.0.0.${host}`);
  const options = fc.record(
    {
      loadBalancerIP: address,
      ingress: address,
      port: fc.constantFrom(80, 81),
      annotations: fc.constant(annotations),
      externalTrafficPolicy: fc.constant('Local'),
    },
    { requiredKeys: [] },
  );
  const check = (history: readonly (readonly Options[])[]): void => {
    let current = plan([]);
    for (const round of history) {
      const services = round.map((each, i) => service(`s${i}`, each));
      for (let run = 0; run <= services.length; run++) {
        current = plan(services, current);
        for (const { address, services: users } of current.allocations.values()) {
          assert.ok(poolContains(main, address) && address !== vip && users.length > 0);
          assert.equal(new Set(users.map(({ ports }) => ports[0]?.port)).size, users.length);
          const owners = current.outcomes.filter(({ addresses }) => addresses.includes(address));
          assert.deepEqual(
            owners.map((each) => each.service.uid),
            users.map(({ uid }) => uid),
          );
        }
      }
      assert.deepEqual(plan(services, current).allocations, current.allocations);
    }
  };
  fc.assert(fc.property(fc.array(fc.array(options, { maxLength: 5 })), check), { seed: 1 });
});

function published(name: string, ingress: string, options: Options = {}): Service {
  return { ...service(name, { ...options, ingress }), wroteIngress: true };
}

test('after a restore, the address in the status wins over an old allocation', () => {
  const old = plan([service('a'), service('b')]);
  assert.deepEqual(results(old), ['10.0.0.2', '10.0.0.3']);
  const swapped = [published('a', '10.0.0.3'), published('b', '10.0.0.2')];
  assert.deepEqual(results(plan(swapped, old)), ['10.0.0.3', '10.0.0.2']);
  const reused = [service('a'), published('b', '10.0.0.3'), published('c', '10.0.0.2')];
  assert.deepEqual(results(plan(reused, old)), ['10.0.0.4', '10.0.0.3', '10.0.0.2']);

  const sharer = { annotations, port: 81 };
  const shared = plan([service('a', { annotations }), service('b', sharer)]);
  const apart = [published('a', '10.0.0.2', { annotations }), published('b', '10.0.0.4', sharer)];
  assert.deepEqual(results(plan(apart, shared)), ['10.0.0.2', '10.0.0.4']);
});

test('a status that is about to be rewritten, or that is not ours, changes no allocation', () => {
  const [first, second] = [{ loadBalancerIP: '10.0.0.2' }, { loadBalancerIP: '10.0.0.3' }];
  const now = plan([service('a', first), service('b', second)]);
  const requested = [service('a', first), published('b', '10.0.0.2', second)];
  assert.deepEqual(results(plan(requested, now)), results(now));
  assert.deepEqual(results(plan([service('a', { ingress: '10.0.0.4' })], now)), ['10.0.0.2']);

  const left = { key: 'default/a', uid: 'a', address: '10.0.0.4', displacedBy: '', atWallMs: 0 };
  const returning = allocate({
    services: [published('a', left.address)],
    allocations: now.allocations,
    pools: [main],
    reserved: new Set(),
    memory: new AddressMemory([left]),
    membersWithEndpoint: () => [],
  });
  assert.deepEqual(results(returning), ['10.0.0.2']);
});
