/** Rule R15: what the core lets a second thread do in its name, and what that thread has done. */
import type { QuorumConfig } from './membership/quorum.ts';
import type { Millis, NodeId, Term, Timing } from './types.ts';

export interface Mandate {
  readonly term: Term;
  readonly leader: NodeId;
  /** For a leader, whose acknowledgements extend its lease. Null for a follower. */
  readonly quorum: QuorumConfig | null;
  readonly timing: Timing;
  /** The longest promise that a follower may make: its disk covers this much (rule R2). */
  readonly promiseLimitMs: Millis;
}

/** How long the lease or the promise of a mandate lasts. */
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
