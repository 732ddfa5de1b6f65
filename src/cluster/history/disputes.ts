/**
 * Rules H8 and H9 (docs/design/rollback.md). Voters that are restored to before a membership change
 * can be a quorum of their own, so a member weighs a notice against the voters that it knows. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type { NodeId, Role } from '../../raft/types.ts';
import { votes } from '../state/roles.ts';
import type { ClusterState } from '../state/state.ts';

/** Longer than the pause between two reports, each of which brings another notice. */
const DISPUTE_MS: Millis = 3_000;
/** Long enough for running voters to elect a leader. */
const PATIENCE_MS: Millis = 5_000;

export interface Claim {
  readonly from: NodeId;
  /** See `PeerHistories.backers`. Empty if the sender runs 0.10.0. */
  readonly backers: readonly NodeId[];
  /** Whether another leader's notice can undo what this one demands. */
  readonly isReversible: boolean;
}

/** A part of the member's `ClusterView`. */
interface Receiver {
  readonly state: ClusterState;
  readonly role: Role;
  readonly leader: NodeId | null;
  readonly quorum: boolean;
  readonly atMs: Millis;
}

interface Dispute {
  /** Since when this member has had no other leader. */
  readonly since: Millis;
  readonly lastAt: Millis;
  readonly isMinority: boolean;
  isOpen: boolean;
}

export class Disputes {
  readonly #byLeader = new Map<NodeId, Dispute>();

  /** Whether the member must obey. If not, it disputes the sender's leadership for a while. */
  accepts({ from, backers, isReversible }: Claim, view: Receiver): boolean {
    const { state, role, quorum, leader, atMs: now } = view;
    const voters = state.members.filter(votes);
    const others = voters.filter(({ id }) => !backers.includes(id));
    const followsAnother = quorum && role !== 'leader' && leader !== from;
    const since = followsAnother ? now : (this.#byLeader.get(from)?.since ?? now);
    const isBacked =
      backers.length > 0
        ? backers.length > others.length
        : voters.length === 1 || (isReversible && now - since >= PATIENCE_MS);
    if (isBacked && !followsAnother) return true;
    const isMinority = Math.max(backers.length, 1) <= voters.length / 2;
    this.#byLeader.set(from, { since, lastAt: now, isMinority, isOpen: true });
    return false;
  }

  has(id: NodeId): boolean {
    return this.#byLeader.get(id)?.isOpen === true;
  }

  /** Whether that leader has fewer backers than this member's quorum. It cannot be mutual. */
  isMinority(id: NodeId): boolean {
    return this.has(id) && this.#byLeader.get(id)?.isMinority === true;
  }

  leaderIds(): NodeId[] {
    return [...this.#byLeader.keys()].filter((id) => this.has(id));
  }

  /** The wait for another leader outlasts a short pause in the notices. */
  expire(now: Millis): void {
    for (const [id, dispute] of this.#byLeader) {
      dispute.isOpen = now - dispute.lastAt < DISPUTE_MS;
      if (now - dispute.lastAt >= PATIENCE_MS) this.#byLeader.delete(id);
    }
  }

  clear(): void {
    this.#byLeader.clear();
  }
}
