/** What people do to the desired objects, mistakes included. Pure. */
import { intBetween, type Prng, pick } from '../../../src/base/prng.ts';
import {
  addressesOf,
  type Desired,
  type HostPlan,
  isOn,
  namespaces,
  type PoolPlan,
  type ServicePlan,
  type Subnet,
} from './scenario.ts';

export const controlPlaneVips = ['10.0.0.100', '10.0.0.101'];
const MAX_SERVICES = 4;

export interface Author {
  readonly random: Prng;
  readonly hosts: readonly HostPlan[];
  readonly newName: () => string;
}

/** What an edit begins with. `service` and `pool` are among `now`, chosen at random. */
export interface Draft extends Author {
  readonly now: Desired;
  readonly service: ServicePlan;
  readonly pool: PoolPlan;
}

/** Each edit returns its commits. The last one leaves a Service and a pool for the next edit. */
export const edits = {
  'add-service': (it) =>
    it.now.services.length < MAX_SERVICES ? [withAdded(it.now, newService(it, it.now))] : [],
  'delete-service': (it) => (it.now.services.length > 1 ? [withoutService(it)] : []),
  reinstall: (it) => [withoutService(it), it.now],
  'rename-service': (it) => [withService(it, { name: it.newName() })],
  'move-namespace': (it) => [withService(it, { namespace: pick(it.random, namespaces) })],
  'blue-green': (it) => {
    const green = { ...it.service, name: it.newName() };
    const blue = withService(it, { address: null });
    const both = withAdded(it.now, { ...green, address: null });
    const commits = [both, withAdded(blue, green), withAdded(withoutService(it), green)];
    return commits.slice(0, intBetween(it.random, 2, 3));
  },
  'copied-manifest': (it) => [withAdded(it.now, { ...it.service, name: it.newName() }), it.now],
  'request-address': (it) => [withService(it, { address: someAddress(it, it.pool), pool: null })],
  'slip-in-address': (it) => [withService(it, { address: '10.0.9.99' }), it.now],
  'choose-pool': (it) => [withService(it, { address: null, pool: it.pool.name })],
  scale: (it) => [withService(it, { pods: somePods(it) })],
  'set-policy': (it) => [
    withService(it, { policy: it.service.policy === 'Local' ? 'Cluster' : 'Local' }),
  ],
  'slip-in-range': (it) => [withPool(it, { subnet: 9 }), it.now],
  'add-pool-with-slip': (it) => {
    const pool = newPool(it, it.now.pools);
    const service = { ...newService(it, it.now), address: null, pool: pool.name };
    const now = withAdded({ ...it.now, pools: [...it.now.pools, pool] }, service);
    return it.now.pools.length > 2 ? [] : [withPool({ now, pool }, { subnet: 9 }), now];
  },
  'shift-range': (it) => [withPool(it, { first: it.pool.first ^ 1 })],
  'move-pool': (it) => {
    const subnet = pick(it.random, subnetsOf(it));
    return [withPool(it, { subnet, interface: it.pool.interface && `eth${subnet}` })];
  },
  'rename-pool': (it) => [withPool(it, { name: it.newName() })],
  'delete-pool': ({ now, pool }) => [{ ...now, pools: now.pools.filter((it) => it !== pool) }, now],
  'unlabel-namespace': ({ now, service }) => [
    { ...now, labeled: now.labeled.filter((it) => it !== service.namespace) },
    now,
  ],
  'change-vips': ({ now }) => [
    { ...now, vips: controlPlaneVips.slice(0, now.vips.length === 1 ? 2 : 1) },
  ],
} satisfies Record<string, (draft: Draft) => Desired[]>;

export function newPool(author: Author, others: readonly PoolPlan[]): PoolPlan {
  const { random, newName } = author;
  const subnet = pick(random, subnetsOf(author));
  return {
    name: newName(),
    subnet,
    first: Math.max(100, ...others.map(({ first }) => first & ~1)) + 20,
    interface: random() < 0.5 ? `eth${subnet}` : null,
    onQuorumLoss: pick(random, ['keep', 'release']),
    isSelective: random() < 0.25,
  };
}

export function newService(author: Author, { pools }: Pick<Desired, 'pools'>): ServicePlan {
  const { random, newName } = author;
  const pool = pick(random, pools);
  const asks = pick(random, ['address', 'address', 'pool', 'nothing']);
  return {
    name: newName(),
    namespace: pick(random, namespaces),
    policy: pick(random, ['Cluster', 'Local']),
    pods: somePods(author),
    address: asks === 'address' ? someAddress(author, pool) : null,
    pool: asks === 'pool' ? pool.name : null,
  };
}

function subnetsOf({ hosts }: Author): Subnet[] {
  return hosts.some((it) => isOn(1, it)) ? [0, 1, 1] : [0];
}

function someAddress({ random }: Author, pool: PoolPlan): string {
  return pick(random, addressesOf(pool));
}

function somePods({ random, hosts }: Author): string[] {
  const nodes = hosts.flatMap(({ name, isNode }) => (isNode ? name : []));
  const draws = Array.from({ length: intBetween(random, 1, 3) }, () => pick(random, nodes));
  return [...new Set(draws)].sort();
}

function withAdded(now: Desired, service: ServicePlan): Desired {
  return { ...now, services: [...now.services, service] };
}

function withoutService({ now, service }: Draft): Desired {
  return { ...now, services: now.services.filter((it) => it !== service) };
}

function withService({ now, service }: Draft, change: Partial<ServicePlan>): Desired {
  return {
    ...now,
    services: now.services.map((it) => (it === service ? { ...it, ...change } : it)),
  };
}

function withPool({ now, pool }: Pick<Draft, 'now' | 'pool'>, change: Partial<PoolPlan>): Desired {
  return { ...now, pools: now.pools.map((it) => (it === pool ? { ...it, ...change } : it)) };
}
