/** Which pools a Service may use, and in which order they are tried. Pure. */
import type { IpFamily } from '../../base/ip.ts';
import { type Labels, matchesAny } from '../../cluster/spec/label-selector.ts';
import { MAX_PRIORITY } from '../../cluster/spec/pool-selection.ts';
import { isAggregated, poolAddresses } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { preferringInterface } from './interface-choice.ts';
import type { Service } from './service.ts';

/** By name. A namespace is missing until it has been read. */
export type NamespaceLabels = ReadonlyMap<string, Labels>;

/**
 * Whether the Service may use the pool. The result is `unknown` if it depends on namespace labels
 * that have not been read yet.
 */
export function poolAccess(
  service: Pick<Service, 'namespace' | 'labels' | 'localPods'>,
  pool: PoolSpec,
  namespaceLabels: NamespaceLabels | undefined,
): 'allowed' | 'denied' | 'unknown' {
  const { namespace, labels = {} } = service;
  const { namespaces, namespaceSelectors, serviceSelectors } = pool;
  if (needsHostRoute(service, pool)) return 'denied';
  if (serviceSelectors !== undefined && !matchesAny(serviceSelectors, labels)) return 'denied';
  if (namespaces.includes(namespace)) return 'allowed';
  if (namespaceSelectors === undefined) return namespaces.length === 0 ? 'allowed' : 'denied';
  const known = namespaceLabels?.get(namespace);
  if (known === undefined) return 'unknown';
  return matchesAny(namespaceSelectors, known) ? 'allowed' : 'denied';
}

/**
 * Whether the Service cannot use this pool because it is `Local`, and the pool is announced as one
 * aggregated route. A `Local` Service needs a route of its own, because the pool's route would also
 * lead its clients to nodes that have none of its pods.
 */
export function needsHostRoute({ localPods }: Pick<Service, 'localPods'>, pool: PoolSpec): boolean {
  return localPods !== null && isAggregated(pool);
}

export function needsDhcp({ wantsDhcp }: Service, family: IpFamily): boolean {
  return family === 4 && wantsDhcp === true;
}

/** Whether the pool exists, and is of the name and kind that the Service requests. */
export function fitsRequest(service: Service, pool: PoolSpec, family: IpFamily): boolean {
  return !pool.deleted && isRequestedKind(service, pool, family);
}

/** Like {@link fitsRequest}, but also true for a deleted pool. */
export function isRequestedKind(service: Service, pool: PoolSpec, family: IpFamily): boolean {
  if (needsDhcp(service, family) && !pool.dhcp) return false;
  return service.pool === '' || service.pool === pool.name;
}

/** Those of the allowed pools that may give the Service a new address, in order. */
export function candidatePools(
  service: Service,
  family: IpFamily,
  allowed: readonly PoolSpec[],
): PoolSpec[] {
  const pools = allowed
    .filter((pool) => fitsRequest(service, pool, family) && pool.shared === undefined)
    .filter((pool) => pool.autoAssign || service.pool !== '' || needsDhcp(service, family))
    .filter((pool) => (pool.dhcp ? family === 4 : !poolAddresses(pool, family).next().done));
  return preferringInterface(service, pools).sort(byPrecedence);
}

/**
 * Orders pools by their `priority`, lowest first, and those without one last. Among equals, a pool
 * that is restricted to certain Services comes before a pool for all.
 */
export function byPrecedence(a: PoolSpec, b: PoolSpec): number {
  return rankOf(a) - rankOf(b);
}

function rankOf({ priority, namespaces, namespaceSelectors, serviceSelectors }: PoolSpec): number {
  const isForAll = namespaces.length === 0 && !namespaceSelectors && !serviceSelectors;
  return 2 * (priority ?? MAX_PRIORITY + 1) + Number(isForAll);
}
