/**
 * Notices the Nodes that are being prepared for a reboot, so that their VIPs can leave first. Pure.
 * The leader creates one instance for each term.
 *
 * A Node is *marked* when it is cordoned, or when it gets the label
 * `node.kubernetes.io/exclude-from-external-load-balancers`, which reboot tools set. kubeadm leaves
 * that label on control-plane Nodes permanently, so the label counts only if this leader has seen
 * it appear. Suppose that n1 is cordoned at the log index 40. The VIPs that n1 was given before
 * entry 40 should then leave. A VIP that n1 is given later had no better place, and stays.
 */
import type { Index, NodeId } from '../../raft/types.ts';
import { nodeStateOf } from '../state/kubernetes.ts';
import { noServices } from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';

export interface Marks {
  readonly isCordoned?: boolean;
  /** The log index at which the Node was last marked; absent while it is not marked. */
  readonly markedAt?: Index;
  /**
   * The log index at which the Node got the label that excludes it from load balancers; absent
   * unless this leader saw the label appear. This is kept apart from `markedAt` because the label
   * makes all VIPs leave the Node, while a cordon moves only those that can move without an
   * interruption.
   */
  readonly labeledAt?: Index;
}

export class Maintenance {
  #nodes = new Map<NodeId, Marks & { readonly isExcluded: boolean }>();

  /** Call with each new state and its log index. */
  follow({ kubernetes, services = noServices }: ClusterState, index: Index): void {
    const marks = services.nodeIds.map((id) => {
      const before = this.#nodes.get(id);
      const isCordoned = nodeStateOf(kubernetes, id) === 'cordoned';
      const isExcluded = services.excludedIds.includes(id);
      const isLabeled = isExcluded && before?.isExcluded === false;
      const isNew = isLabeled || (isCordoned && !before?.isCordoned);
      const labeledAt = isLabeled ? index : before?.labeledAt;
      const markedAt = isNew ? index : before?.markedAt;
      const label = isExcluded && labeledAt !== undefined && { labeledAt };
      const mark = (isCordoned || label) && markedAt !== undefined && { markedAt };
      return [id, { isCordoned, isExcluded, ...mark, ...label }] as const;
    });
    this.#nodes = new Map(marks);
  }

  of(id: NodeId): Marks | undefined {
    return this.#nodes.get(id);
  }
}
