/**
 * Decides whether a Service keeps an address that its pool no longer offers it. Pure.
 *
 * Suppose that someone edits an AddressPool's range from .170-.179 to .171-.179 by mistake.
 * Kubernetes asks for no confirmation, and if the Service on .170 were renumbered, its clients
 * would fail. So the Service *retains* the address, until its own author asks for another one or an
 * operator runs `holdfast pool release`. The same holds if the AddressPool is deleted, if its
 * selectors are edited, or if a namespace loses a label that the pool selects.
 *
 * An edit of a pool in the spec is different, because the operator has had to confirm it. And
 * an address that clients cannot reach is retained only until there is another.
 */
import { noSubnetText } from '../../base/interface-selector.ts';
import { hashOf } from '../../base/rendezvous.ts';
import { formatSelectors, matchesAny } from '../../cluster/spec/label-selector.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { needsHostRoute } from './pool-choice.ts';
import type { ControllerConfig } from './protocol.ts';
import type { Service } from './service.ts';

/**
 * Identifies whom a pool with label selectors admits; undefined for any other pool. If a Service
 * stops matching, this shows whether the pool was edited or a label.
 */
export function admissionHash(pool: PoolSpec | undefined): number | undefined {
  const { namespaces, namespaceSelectors, serviceSelectors } = pool ?? {};
  if (namespaceSelectors === undefined && serviceSelectors === undefined) return undefined;
  const selectors = [namespaceSelectors, serviceSelectors].map((it) => formatSelectors(it ?? []));
  return hashOf(JSON.stringify([namespaces, selectors]));
}

/**
 * Whether the Service keeps the allocation's address, although no pool would give it that address
 * now.
 *
 * @param pool the present version of the pool that the address came from
 * @param isInPool whether that version still has the address
 */
export function retains(
  service: Service,
  allocation: Allocation,
  pool: PoolSpec,
  isInPool: boolean,
): boolean {
  // An address from DHCP cannot be used without its lease, and a `Local` Service cannot be served
  // by an aggregated route.
  if (!isInPool && allocation.isLeased) return false;
  if (needsHostRoute(service, pool)) return false;
  const { serviceSelectors, namespaceSelectors, owner } = pool;
  const hasSameAdmission = admissionHash(pool) === allocation.admissionHash;
  const matches = !serviceSelectors || matchesAny(serviceSelectors, service.labels ?? {});
  // The Service's own labels were edited, which is how its author asks for another pool.
  if (hasSameAdmission && !matches) return false;
  if (owner === 'kubernetes') return true;
  // For a pool of the spec, the only unconfirmed cause is a change of the namespace's labels.
  return isInPool && hasSameAdmission && namespaceSelectors !== undefined;
}

/**
 * The addresses that clients cannot reach. Either their holder says so, or no member has an
 * interface for them. But if the members have none for the pool's present range either, or one of
 * them is silent, the link or its only host may just be down for a moment.
 */
export function strandedAddresses(
  { unserved = [], pools, deadNodes }: ControllerConfig,
  allocations: ReadonlyMap<string, Allocation>,
): ReadonlySet<string> {
  const isOrphan = (address: string): boolean =>
    pools.some(({ name, deleted }) => deleted && name === allocations.get(address)?.pool);
  const stranded = unserved.flatMap(({ state, reason, addresses }) => {
    if (state !== 'unusable' && !reason.includes(noSubnetText)) return [];
    if (state !== 'refused') return addresses;
    return deadNodes?.silent.length ? [] : addresses.filter(isOrphan);
  });
  return new Set(stranded);
}
