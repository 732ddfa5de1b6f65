/**
 * Adds to each allocation the facts about endpoints, Nodes and Services that the leader needs to
 * choose the VIP's holder. Pure.
 */
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { Service } from './service.ts';
import type { Topology } from './topology.ts';

/** Returns a function that adds the facts to an allocation. */
export function placementFacts(
  pools: readonly PoolSpec[],
  services: readonly Service[],
  topology: Topology,
): (vip: Allocation) => Allocation {
  const byName = new Map(pools.map((pool) => [pool.name, pool]));
  const scores = new Map(
    pools.map(({ name, preferredNodeSelectors = [] }) => [
      name,
      topology.scores(preferredNodeSelectors),
    ]),
  );
  const withAffinity = new Set(services.filter((it) => it.hasAffinity).map(({ key }) => key));
  return (vip) => {
    const { announce, shared, interfaces, rebalance = true } = byName.get(vip.pool) ?? {};
    const nodeScores = scores.get(vip.pool) ?? [];
    const isIdle =
      (announce ?? shared) !== undefined &&
      !vip.services.some(({ key }) => topology.isServing(key, vip.address));
    // Whether the VIP can move without disturbing its clients. That needs connection handover,
    // which works only for TCP and within one link. It also needs Services without session
    // affinity, because each node's kube-proxy keeps its own affinity records, and the new holder
    // would lack them.
    const isHandedOver = vip.services.every(
      ({ key, ports }) => !withAffinity.has(key) && ports.every((it) => it.protocol === 'tcp'),
    );
    const isMovable =
      rebalance &&
      vip.egress === undefined &&
      (announce ?? interfaces) === undefined &&
      (isHandedOver || vip.spread !== undefined);
    return {
      ...vip,
      ...(isIdle && { isIdle }),
      ...(isMovable && { isMovable }),
      ...(nodeScores.length > 0 && { nodeScores }),
    };
  };
}
