/**
 * A *sole* VIP is a VIP in a `keep` pool that only one member can hold. No other member could take
 * it over, so releasing it would help no client. It therefore stays on its host even while that
 * host's agent is stopped. See rule K8 in docs/design/without-quorum.md. Pure.
 */
import type { Millis, NodeId } from '../../raft/types.ts';
import { type Allocation, isEligible, noServices } from './services.ts';
import type { ClusterState } from './state.ts';

/**
 * How long a sole VIP stays up after its agent has stopped. This is long enough for an upgrade that
 * has to pull an image.
 */
export const SOLE_MS: Millis = 600_000;

/**
 * Returns a function that gives the only member that can hold a VIP, or null if the VIP is not
 * sole. A member that is down still counts as able to hold it.
 */
export function soleHolders(state: ClusterState): (vip: Allocation) => NodeId | null {
  const { nodeIds } = state.services ?? noServices;
  // Routed pools are left out, because their routes end with the agent. Shared pools are left out,
  // because another cluster can take over their addresses.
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
