/** What Kubernetes says of a member's Node, as far as the cluster state records it. Pure. */
import type { NodeId } from '../../raft/types.ts';
import { noServices } from './services.ts';
import type { ClusterState } from './state.ts';

/** Whether its Node is not ready, or does not exist. False while no Node is known. */
export function lacksReadyNode({ kubernetes, services }: ClusterState, id: NodeId): boolean {
  const { nodeIds, notReadyIds = [] } = services ?? noServices;
  if (kubernetes === undefined || nodeIds.length === 0) return false;
  return notReadyIds.includes(id) || !nodeIds.includes(id);
}

/**
 * Whether the leader's probes of the member's Node fail. This is recorded only while the Node has
 * endpoints, so the result is false for a dead Node without any.
 */
export function isNodeDead({ kubernetes, services }: ClusterState, id: NodeId): boolean {
  const node = kubernetes?.memberNodes?.find((it) => it.id === id)?.node;
  return services?.findings?.deadEndpoints?.some((it) => it.node === node) === true;
}
