/**
 * Decides whether a member obeys a *notice*: a leader's message that the member's Raft log
 * contradicts the leader's. Voters that were restored from a backup made before others joined can
 * be a quorum by their own records, and send notices too. A notice therefore lists the leader's
 * *backers*, the members that support it, and the receiver weighs them against the voters that it
 * knows. See rules H8 and H9 in docs/design/rollback.md. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type { NodeId, Role } from '../../raft/types.ts';
import { votes } from '../state/roles.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * A dispute ends this long after the last notice. That is longer than the pause between two of this
 * member's reports of its log, each of which brings another notice.
 */
const DISPUTE_MS: Millis = 3_000;
/**
 * How long a member waits for another leader before it obeys a notice that lists no backers. It is
 * long enough for running voters to elect one.
 */
const PATIENCE_MS: Millis = 5_000;

export interface Claim {
  readonly from: NodeId;
  /**
   * The members that support the sender (see `PeerHistories.backers`). Empty if the sender runs
   * 0.10.0.
   */
  readonly backers: readonly NodeId[];
  /**
   * Whether another leader's notice can undo the effect of obeying this one. That is so for a
   * speaker, which only reloads its log.
   */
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
  /** Since when this member has followed no leader other than the disputed one. */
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

  /**
   * Whether the disputed leader `id` has fewer backers than a quorum of the voters that this member
   * knows. Two sides can never both find this of each other, because a leader's backers include its
   * own quorum.
   */
  isMinority(id: NodeId): boolean {
    return this.has(id) && this.#byLeader.get(id)?.isMinority === true;
  }

  leaderIds(): NodeId[] {
    return [...this.#byLeader.keys()].filter((id) => this.has(id));
  }

  /**
   * Ends the disputes whose notices have stopped. Their records are kept a little longer, so that a
   * short pause in the notices does not restart the wait for another leader.
   */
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
