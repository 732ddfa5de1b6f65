/**
 * Decides whether a member obeys a *notice*: a leader's message that the member's Raft log
 * contradicts the leader's. To obey means that a speaker discards its log, and that any other
 * member stops taking part in Raft. A member that does not obey has a *dispute* with that leader.
 *
 * A notice can be wrong. Suppose that some voters were restored from a backup made before other
 * voters joined. By their own records they are a quorum, so they elect a leader, which sends
 * notices to the members with the correct log. A notice therefore lists the leader's *backers*, the
 * members that support it. The receiver obeys only if they outnumber the remaining voters that it
 * knows.
 *
 * See rules H8 and H9 in docs/design/rollback.md. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type { NodeId, Role } from '../../raft/types.ts';
import { votes } from '../state/roles.ts';
import type { ClusterState } from '../state/state.ts';

/**
 * A dispute ends if no notice has arrived for this long. This member reports its log to the leader
 * at shorter intervals, and gets a notice for each report as long as the logs contradict each
 * other.
 */
const DISPUTE_MS: Millis = 3_000;
/**
 * A notice from a leader that runs Holdfast 0.10.0 lists no backers. A speaker that knows several
 * voters obeys such a notice only once it has followed no other leader for this long. That is
 * enough time for the other voters to elect one, if they are running.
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
   * Whether the member can recover if it obeys this notice and the notice proves wrong. A speaker
   * can, because it only reloads its log, and does so again on the rightful leader's notice.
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
  /**
   * When the dispute began or, if that is later, when a notice last found this member following
   * another leader.
   */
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
   * Whether the disputed leader `id` has too few backers to be a quorum of the voters that this
   * member knows. Two rival leaders can never both be a minority in each other's eyes, because each
   * one's backers include a quorum of the voters that it knows itself.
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
