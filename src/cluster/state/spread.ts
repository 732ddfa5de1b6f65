/** Which members get the new connections of a spread Service VIP. Pure. Since state format 9. */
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
  /** Whether the reason is a failure of the node, rather than of the network or a choice. */
  readonly isFault: boolean;
}

/**
 * @param isSilent whether a member has stopped answering on the VIP's link
 * @param holder undefined while the VIP has none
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
    // The network's fault has a warning of its own.
    const result = path.fault === null ? 'has not passed the link self-test yet' : 'is blocked';
    return { ...node, reason: `the path from the holder ${result}`, isFault: false };
  });
  const undrained = avoid(nodes, 'it is drained', (id) => memberById(state, id)?.draining);
  const uncordoned = avoid(
    undrained,
    'its Node is cordoned',
    (id) => nodeStateOf(state.kubernetes, id) === 'cordoned' && !pinsClients(vip),
  );
  return avoid(uncordoned, 'its Node is labeled exclude-from-external-load-balancers', (id) =>
    state.services?.excludedIds.includes(id),
  );
}

/** Whether new weights would move clients that are in the middle of a flow or session. */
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
