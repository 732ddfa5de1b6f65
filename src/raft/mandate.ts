/**
 * While the agent's main thread is busy, the standby thread can extend a leader's lease or a
 * follower's promise not to vote. A *mandate* is the core's permission to do so for one leader and
 * term, and an *extension* is the result (rule R15 in docs/design/lease.md).
 */
import type { QuorumConfig } from './membership/quorum.ts';
import type { Millis, NodeId, Term, Timing } from './types.ts';

export interface Mandate {
  readonly term: Term;
  readonly leader: NodeId;
  /** On a leader, the voters whose acks extend its lease. Null on a follower. */
  readonly quorum: QuorumConfig | null;
  readonly timing: Timing;
  /**
   * The longest promise that the standby thread may make on a follower. The follower has stored
   * this length on disk, and so would honor the promise after a restart (rule R2).
   */
  readonly promiseLimitMs: Millis;
}

/** The current end of a mandate's lease or promise. */
export interface Extension {
  readonly mandate: Mandate;
  readonly until: Millis;
  /** For a leader, when the newest round that a quorum acknowledged was sent. */
  readonly provenAt: Millis;
}

export function sameMandate(left: Mandate, right: Mandate): boolean {
  return (
    left.term === right.term &&
    left.leader === right.leader &&
    left.quorum === right.quorum &&
    left.timing === right.timing &&
    left.promiseLimitMs === right.promiseLimitMs
  );
}
