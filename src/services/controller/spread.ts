/**
 * Marks the allocations whose connections the holder spreads over all members that have a pod of
 * the Service, and adds each member's weight. Pure.
 */
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { Service } from './service.ts';
import { nonMember, type Topology } from './topology.ts';

/** An address that several Services share is spread only if spreading is on for all of them. */
export function withSpread(
  allocations: ReadonlyMap<string, Allocation>,
  services: readonly Service[],
  pools: readonly PoolSpec[],
  topology: Topology,
): ReadonlyMap<string, Allocation> {
  const byUid = new Map(services.map((service) => [service.uid, service]));
  const result = new Map(allocations);
  for (const [address, allocation] of allocations) {
    const pool = pools.find(({ name }) => name === allocation.pool);
    // Only `Local` Services are spread. A routed pool is not spread either, because spreading needs
    // the members to be on one link, and in a routed pool they can be on different links.
    if (allocation.localMembers === null || pool?.announce !== undefined) continue;
    // A pool with several interfaces is not spread. The holder could forward a packet to the pod's
    // node on a different link from the one that the client is on.
    if (pool?.interfaces !== undefined) continue;
    const users = allocation.services.flatMap(({ uid }) => byUid.get(uid) ?? []);
    const local = users.filter(({ isManaged, localPods }) => isManaged && localPods !== null);
    if (local.length === 0 || !local.every((it) => it.spread ?? pool?.spread)) continue;
    const counts = local.map(({ key }) => topology.readyEndpoints(key, address));
    const nodes = allocation.localMembers
      .filter((id) => id !== nonMember)
      .map((id) => ({ id, endpoints: Math.max(1, ...counts.map((it) => it.get(id) ?? 0)) }));
    const hasAffinity = users.some((it) => it.hasAffinity);
    result.set(address, { ...allocation, spread: { nodes, hasAffinity } });
  }
  return result;
}
