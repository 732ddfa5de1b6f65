/**
 * Finds each member's Node, and whether that Node is cordoned or deleted. The leader uses this when
 * it repairs the membership.
 */
import type { MemberNode } from '../../cluster/state/kubernetes.ts';
import type { MemberHost } from './protocol.ts';
import type { KubeNode, Topology } from './topology.ts';

/**
 * Returns each member's Node and its state. A missing Node counts as deleted only if `known` shows
 * that the member had one before. A member that never had a Node may just have joined before its
 * kubelet did, or may have no kubelet.
 */
export function memberNodesOf(
  members: readonly MemberHost[],
  nodes: readonly KubeNode[],
  topology: Topology,
  known: readonly MemberNode[],
): MemberNode[] {
  return members.flatMap(({ id, name }): MemberNode[] => {
    const node = topology.nodeOf(name) ?? known.find((each) => each.id === id)?.node;
    if (node === undefined) return [];
    const found = nodes.find((each) => each.name === node);
    if (found === undefined) return [{ id, node, state: 'deleted' }];
    return [{ id, node, state: found.isCordoned ? 'cordoned' : 'schedulable' }];
  });
}
