/** Tells a fault of the network, or of this host's link, from the silence of one other host. */
import type { ClusterNode } from './node.ts';

/** A sole voter keeps its quorum. With a single peer it cannot tell, and blames that peer. */
export function isCutOff(node: Pick<ClusterNode, 'view' | 'raftStatus'>): boolean {
  const { role, quorum } = node.view();
  if (!quorum || role !== 'leader') return !quorum;
  const { peers } = node.raftStatus();
  return peers.length > 1 && !peers.some(({ recentlyActive }) => recentlyActive);
}
