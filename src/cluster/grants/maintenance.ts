/**
 * Notices, for one term, the Nodes that are being prepared for a reboot: by a cordon, or by the
 * label that excludes them from load balancers. kubeadm sets that label permanently, so only its
 * appearance counts. Pure.
 */
import type { Index, NodeId } from '../../raft/types.ts';
import { nodeStateOf } from '../state/kubernetes.ts';
import { noServices } from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';

export interface Marks {
  readonly isCordoned?: boolean;
  /** The log index at which it was last marked. It should give up the VIPs that it had by then. */
  readonly markedAt?: Index;
  /** The index at which it got the label. Only this justifies moves that interrupt traffic. */
  readonly labeledAt?: Index;
}

export class Maintenance {
  #nodes = new Map<NodeId, Marks & { readonly isExcluded: boolean }>();

  /** To be called with each new state. */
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
