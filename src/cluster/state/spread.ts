/**
 * The holder of a *spread* Service VIP distributes new connections over the nodes that have
 * endpoints. This file decides which of those nodes get any. Pure.
 */
import type { NodeId } from '../../raft/types.ts';
import { pathBetween } from './link-test.ts';
import { type Allocation, noServices } from './services.ts';
import { decidingState, explain, lastIn, reasons, recordedStates, treatment } from './serving.ts';
import type { ClusterState } from './state.ts';

const lastResorts = lastIn('spread');

export interface SpreadNode {
  readonly id: NodeId;
  readonly endpoints: number;
  /** Why it gets no new connections; empty if it does. */
  readonly reason: string;
  /**
   * Whether `reason` is a failure of the node itself. A fault of the network is not, nor is an
   * operator's choice, such as a drain.
   */
  readonly isFault: boolean;
}

/**
 * The nodes that have an endpoint of the VIP, each with the reason why it is left out, if it is.
 *
 * @param isSilent whether a member has stopped answering on the VIP's link
 * @param holder undefined while the VIP has no holder
 */
export function spreadNodes(
  state: ClusterState,
  vip: Allocation,
  isSilent: (id: NodeId) => boolean,
  holder?: NodeId,
): readonly SpreadNode[] {
  const { services = noServices } = state;
  const statesOf = recordedStates(state);
  const nodes = (vip.spread?.nodes ?? []).map(({ id, endpoints }) => {
    const path = pathBetween(state.paths, vip, holder ?? id, id);
    const states = statesOf(id, vip, { isSilent: isSilent(id), path });
    const why = decidingState(states, 'spread');
    const reason = treatment(states, 'spread') === 'no' ? explain(why, services, id, vip) : '';
    const isFault = why === 'silent' || why === 'avoided' || treatment([why], 'forwards') === 'no';
    return { id, endpoints, reason, isFault, states };
  });
  // The nodes that come last are left out state by state, as long as another node remains.
  for (const last of lastResorts) {
    const usable = nodes.filter(({ reason }) => reason === '');
    const matching = usable.filter(({ states }) => states.includes(last));
    if (matching.length < usable.length) for (const node of matching) node.reason = reasons[last];
  }
  return nodes.map(({ id, endpoints, reason, isFault }) => ({ id, endpoints, reason, isFault }));
}
