/**
 * A *sole* VIP is one of a `keep` pool that only one member can hold. Releasing it would help no
 * client, so it stays on that host without an agent. Rule K8 in docs/design/without-quorum.md.
 * Pure.
 */
import type { Millis, NodeId } from '../../raft/types.ts';
import { type Allocation, isEligible, noServices } from './services.ts';
import type { ClusterState } from './state.ts';

/** How long a sole VIP outlasts its agent, which covers an upgrade that has to pull an image. */
export const SOLE_MS: Millis = 600_000;

/** Finds the only member that can hold a sole VIP. Members that are down count as candidates. */
export function soleHolders(state: ClusterState): (vip: Allocation) => NodeId | null {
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
  return (vip) => {
    const first = pools.has(vip.pool) ? ids.find((id) => isEligible(id, vip)) : undefined;
    if (first === undefined) return null;
    return ids.some((id) => id !== first && isEligible(id, vip)) ? null : first;
  };
}
