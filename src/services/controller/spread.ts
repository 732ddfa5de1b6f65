/** Marks the allocations whose connections are spread, and adds the weight of each member. Pure. */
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
    // Only `Local` Services are spread, and not in a routed pool. Spreading needs the members to
    // share a link, which members that announce to routers may not do.
    if (allocation.localMembers === null || pool?.announce !== undefined) continue;
    // Nor is a pool with several interfaces spread, because a packet could be forwarded to its node
    // on another link than the one that its client is on.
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
