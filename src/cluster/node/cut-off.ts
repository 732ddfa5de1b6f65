/**
 * When n1 no longer hears n2, either n2 has failed or n1 has lost the network. Only in the first
 * case should n1 give up on n2's connections. This file tells the two cases apart.
 */
import type { ClusterNode } from './node.ts';

/**
 * Whether this host has probably lost the network. A lost quorum usually shows that. A sole voter
 * never loses its quorum, so it counts as cut off when it has several peers and hears none. With a
 * single peer it cannot tell which side has failed, and does not count as cut off.
 */
export function isCutOff(node: Pick<ClusterNode, 'view' | 'raftStatus'>): boolean {
  const { role, quorum } = node.view();
  if (!quorum || role !== 'leader') return !quorum;
  const { peers } = node.raftStatus();
  return peers.length > 1 && !peers.some(({ recentlyActive }) => recentlyActive);
}
