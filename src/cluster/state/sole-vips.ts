/**
 * A *sole* VIP is a VIP in a `keep` pool that only one member can hold. No other member could take
 * it over, so releasing it would help no client. It therefore stays on its host even while that
 * host's agent is stopped. See rule K8 in docs/design/without-quorum.md. Pure.
 */
import type { Millis, NodeId } from '../../raft/types.ts';
import type { Allocation } from './services.ts';
import { recordedStates, treatment } from './serving.ts';
import type { ClusterState, Member } from './state.ts';

/**
 * How long a sole VIP stays up after its agent has stopped. This is long enough for an upgrade that
 * has to pull an image.
 */
export const SOLE_MS: Millis = 600_000;

/**
 * Returns a function that gives the only member that can hold a VIP, or null if the VIP is not
 * sole. A member that is down still counts as able to hold it. A drained member counts only if all
 * others that could hold the VIP are drained too.
 */
export function soleHolders(state: ClusterState): (vip: Allocation) => NodeId | null {
  // Routed pools are left out, because their routes end with the agent. Shared pools are left out,
  // because another cluster can take over their addresses.
  const pools = new Set(
    state.spec.pools
      ?.filter((it) => it.onQuorumLoss === 'keep' && (it.announce ?? it.shared) === undefined)
      .map(({ name }) => name),
  );
  const statesOf = recordedStates(state);
  return (vip) => {
    if (!pools.has(vip.pool)) return null;
    for (const answer of ['-', 'last']) {
      const mayHold = ({ id }: Member): boolean => treatment(statesOf(id, vip), 'keeps') === answer;
      const first = state.members.find(mayHold);
      if (first === undefined) continue;
      return state.members.some((it) => it !== first && mayHold(it)) ? null : first.id;
    }
    return null;
  };
}
