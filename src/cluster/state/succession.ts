/**
 * A speaker becomes a voter by joining again under a new ID, while its host goes on serving. The
 * new member takes over what is known about that host, so that no connection notices. Pure.
 */
import type { NodeId } from '../../raft/types.ts';
import type { Allocation } from './services.ts';
import type { ClusterState, Member } from './state.ts';

/**
 * An ID for the member's host that stays the same when a speaker joins again as a voter. The hash
 * that spreads connections over the nodes uses this ID, so that no connection changes its node
 * then.
 */
export function hostIdOf({ id, hostId }: Pick<Member, 'id' | 'hostId'>): NodeId {
  return hostId ?? id;
}

/** Replaces an ID in the facts about Nodes, endpoints and links. */
export function withHostFacts(state: ClusterState, from: NodeId, to: NodeId): ClusterState {
  const renamed = (id: NodeId): NodeId => (id === from ? to : id);
  const ids = (all: readonly NodeId[]): NodeId[] => all.map(renamed).sort();
  const allocation = (vip: Allocation): Allocation => {
    const { localMembers, selectedMembers, spread } = vip;
    if (!localMembers?.includes(from) && !selectedMembers?.includes(from)) return vip;
    const nodes = spread?.nodes.map((node) => ({ ...node, id: renamed(node.id) })) ?? [];
    return {
      ...vip,
      localMembers: localMembers && ids(localMembers),
      ...(selectedMembers && { selectedMembers: ids(selectedMembers) }),
      ...(spread && { spread: { ...spread, nodes } }),
    };
  };
  const { services, paths } = state;
  return {
    ...state,
    ...(paths && { paths: paths.map((link) => ({ ...link, members: link.members.map(renamed) })) }),
    ...(services && {
      services: {
        ...services,
        allocations: new Map([...services.allocations].map(([at, vip]) => [at, allocation(vip)])),
        nodeIds: ids(services.nodeIds),
        excludedIds: ids(services.excludedIds),
      },
    }),
  };
}

/**
 * Replaces the former IDs of hosts that have joined again with their present IDs. The join has
 * already done that once. But a former ID can come back in a change that the controller computed
 * just before it learned of the new member. The hash that spreads connections would then choose
 * other nodes, and even a moment of that can reset an idle connection.
 */
export function withoutPredecessors(state: ClusterState): ClusterState {
  let corrected = state;
  for (const { id, hostId } of state.members) {
    if (hostId === undefined || state.services === undefined) continue;
    const { nodeIds, allocations } = state.services;
    const isNamed =
      nodeIds.includes(hostId) ||
      [...allocations.values()].some(({ localMembers }) => localMembers?.includes(hostId));
    if (isNamed) corrected = withHostFacts(corrected, hostId, id);
  }
  return corrected;
}
