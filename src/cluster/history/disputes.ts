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

export interface Claim {
  readonly from: NodeId;
  /** The members that support the sender (see `PeerHistories.backers`). */
  readonly backers: readonly NodeId[];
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
  readonly lastAt: Millis;
  readonly isMinority: boolean;
}

export class Disputes {
  readonly #byLeader = new Map<NodeId, Dispute>();

  /** Whether the member must obey. If not, it disputes the sender's leadership for a while. */
  accepts({ from, backers }: Claim, view: Receiver): boolean {
    const { state, role, quorum, leader, atMs: now } = view;
    const voters = state.members.filter(votes);
    const others = voters.filter(({ id }) => !backers.includes(id));
    const followsAnother = quorum && role !== 'leader' && leader !== from;
    if (backers.length > others.length && !followsAnother) return true;
    const isMinority = backers.length <= voters.length / 2;
    this.#byLeader.set(from, { lastAt: now, isMinority });
    return false;
  }

  has(id: NodeId): boolean {
    return this.#byLeader.has(id);
  }

  /**
   * Whether the disputed leader `id` has too few backers to be a quorum of the voters that this
   * member knows. Two rival leaders can never both be a minority in each other's eyes, because each
   * one's backers include a quorum of the voters that it knows itself.
   */
  isMinority(id: NodeId): boolean {
    return this.#byLeader.get(id)?.isMinority === true;
  }

  leaderIds(): NodeId[] {
    return [...this.#byLeader.keys()];
  }

  /** Ends the disputes whose notices have stopped. */
  expire(now: Millis): void {
    for (const [id, dispute] of this.#byLeader) {
      if (now - dispute.lastAt >= DISPUTE_MS) this.#byLeader.delete(id);
    }
  }

  clear(): void {
    this.#byLeader.clear();
  }
}
