/**
 * Rule R15: what the core lets a second thread do in its name, and how it learns what was done. That
 * thread only extends a lease or a promise that has not expired. Since the core reads its clock
 * before it asks for the extension, whatever it finds expired is expired for good.
 */
import type { Core } from './core.ts';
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

/** The core's own lease or promise, if it may be extended. */
export function extensible(core: Core): Extension | null {
  const { term, leader, leadership, timing } = core;
  if (leader === null) return null;
  if (leadership !== null) {
    const { deadline, provenAt } = leadership.lease;
    const mandate = { term, leader, timing, quorum: core.tracker.quorum, promiseLimitMs: 0 };
    return deadline === 0 ? null : { mandate, until: deadline, provenAt };
  }
  const until = core.promise.madeTo(term, leader);
  if (until === 0 || !core.isHardStateDurable()) return null;
  // Bounded by the timing too, or a long promise would keep itself on the disk.
  const usualMs = Math.max(timing.promiseMs, timing.longestPromiseMs ?? 0);
  const promiseLimitMs = Math.min(core.promiseMaxMs, usualMs);
  return { mandate: { term, leader, timing, quorum: null, promiseLimitMs }, until, provenAt: 0 };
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

/** Makes the other thread's work the core's own. */
export function adoptExtension(core: Core, { mandate, until, provenAt }: Extension): void {
  const { term, leader, quorum, promiseLimitMs } = mandate;
  if (quorum === null) {
    if (core.isReleased(term, leader)) return;
    if (core.term === term && core.leader === leader) core.heardLeaderUntil(until);
    core.promise.extend(until, promiseLimitMs);
    return;
  }
  const { leadership } = core;
  // Another configuration has made no such promise; see `LeaderLease.reconsider`.
  if (leadership === null || core.term !== term || core.tracker.quorum !== quorum) return;
  leadership.lease.extend(until, provenAt);
  leadership.heardAt = Math.max(leadership.heardAt, provenAt);
}
