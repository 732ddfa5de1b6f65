/**
 * A *sole* VIP is one of a `keep` pool that only one member can hold. Releasing it would help no
 * client, so it stays on that host without an agent. Rule K8 in docs/design/grants.md. Pure.
 */
import { type Allocation, isEligible, noServices } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';

/** Returns a test for the sole VIPs of a member. Members that are down count as candidates. */
export function soleVipsOf(state: ClusterState, selfId: NodeId): (vip: Allocation) => boolean {
  const { nodeIds } = state.services ?? noServices;
  // Routes end with the agent, and another cluster can take the address of a shared pool.
  const pools = new Set(
    state.spec.pools
      ?.filter((it) => it.onQuorumLoss === 'keep' && (it.announce ?? it.shared) === undefined)
      .map(({ name }) => name),
  );
  const ids = state.members
    .filter(({ joinsAs, draining }) => joinsAs !== 'witness' && !draining)
    .map(({ id }) => id)
    .filter((id) => nodeIds.length === 0 || nodeIds.includes(id));
  if (!ids.includes(selfId)) return () => false;
  return (vip) => pools.has(vip.pool) && ids.every((id) => isEligible(id, vip) === (id === selfId));
}
