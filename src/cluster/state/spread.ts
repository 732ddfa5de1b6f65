/**
 * The holder of a *spread* Service VIP distributes new connections over the nodes that have
 * endpoints. This file decides which of those nodes get any. Pure. Added in version 9 of the state
 * format.
 */
import type { NodeId } from '../../raft/types.ts';
import { nodeStateOf } from './kubernetes.ts';
import { pathBetween } from './link-test.ts';
import { probeFailureOf, probeReason } from './probes.ts';
import { type Allocation, noServices } from './services.ts';
import { type ClusterState, memberById } from './state.ts';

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
  const nodes = (vip.spread?.nodes ?? []).map((node): SpreadNode => {
    if (vip.selectedMembers?.includes(node.id) === false) {
      return { ...node, reason: "it does not match the pool's nodeSelectors", isFault: false };
    }
    const reason = isSilent(node.id)
      ? "it does not answer on the pool's link"
      : faultOf(state, vip, node.id);
    const path = pathBetween(state.paths, vip, holder ?? node.id, node.id);
    if (reason !== '' || path.carriesNew) return { ...node, reason, isFault: reason !== '' };
    // This is no fault of the node, and `status` reports a fault of the network separately.
    const result = path.fault === null ? 'has not passed the link self-test yet' : 'is blocked';
    return { ...node, reason: `the path from the holder ${result}`, isFault: false };
  });
  const undrained = avoid(nodes, 'it is drained', (id) => memberById(state, id)?.draining);
  const isExcluded = (id: NodeId): boolean => state.services?.excludedIds.includes(id) === true;
  // A Node that is about to be removed is both cordoned and excluded, although it has no label.
  const uncordoned = avoid(
    undrained,
    'its Node is cordoned',
    (id) =>
      nodeStateOf(state.kubernetes, id) === 'cordoned' && (!pinsClients(vip) || isExcluded(id)),
  );
  return avoid(uncordoned, 'its Node is labeled exclude-from-external-load-balancers', isExcluded);
}

/**
 * Whether leaving out a node would move clients to another pod in the middle of a flow or session.
 * That is so with session affinity, and for protocols other than TCP.
 */
function pinsClients({ spread, services }: Allocation): boolean {
  const ports = services.flatMap((it) => it.ports);
  return spread?.hasAffinity === true || ports.some(({ protocol }) => protocol !== 'tcp');
}

function faultOf({ services = noServices }: ClusterState, vip: Allocation, id: NodeId): string {
  const failure = probeFailureOf(services, id, vip);
  if (failure?.kind === 'syn') return probeReason(failure);
  const impaired = services.forwarding?.impaired.find((it) => it.id === id);
  if (impaired?.unserved.includes(vip.address)) return 'its kube-proxy has no local endpoint';
  const isUnfit = impaired?.isAvoided || impaired?.fault === 'proxy-not-synced';
  return isUnfit ? 'its kube-proxy or its Node is not ready' : '';
}

/** Leaves the matching nodes out, unless no other would remain. */
function avoid(
  nodes: readonly SpreadNode[],
  reason: string,
  matches: (id: NodeId) => boolean | undefined,
): readonly SpreadNode[] {
  if (nodes.every((it) => it.reason !== '' || matches(it.id))) return nodes;
  return nodes.map((it) => (it.reason === '' && matches(it.id) ? { ...it, reason } : it));
}
