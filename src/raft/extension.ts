/**
 * While the agent's main thread is busy, a second thread, the *standby thread*, can send and
 * acknowledge heartbeats in its place. That extends a leader's lease, or a follower's promise not
 * to vote (rule R15 in docs/design/lease.md). This file is the core's side of that.
 *
 * The standby thread never extends a lease or promise that has expired, and the core always reads
 * its clock before it collects the extension. So if the core then finds the lease or promise
 * expired, it can act on that: the standby thread cannot revive it later.
 */
import type { Core } from './core.ts';
import type { Extension } from './mandate.ts';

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
  // Two limits apply to the length of the standby thread's promises. The first is `promiseMaxMs`,
  // the length on disk, because a restarted node waits only that long. The second is the length
  // that the current timing calls for. Without it, the thread could keep renewing an unusually long
  // promise, and `promiseMaxMs` could never be lowered again.
  const usualMs = Math.max(timing.promiseMs, timing.longestPromiseMs ?? 0);
  const promiseLimitMs = Math.min(core.promiseMaxMs, usualMs);
  return { mandate: { term, leader, timing, quorum: null, promiseLimitMs }, until, provenAt: 0 };
}

/** Merges the standby thread's extension into the core's lease or promise. */
export function adoptExtension(core: Core, { mandate, until, provenAt }: Extension): void {
  const { term, leader, quorum, promiseLimitMs } = mandate;
  if (quorum === null) {
    if (core.isReleased(term, leader)) return;
    if (core.term === term && core.leader === leader) core.extendElectionTimer(until);
    core.promise.extend(until, promiseLimitMs);
    return;
  }
  const { leadership } = core;
  // The extension rests on promises from the voters that the standby thread was told about. If the
  // voters have changed since then, the new quorum may not have made those promises, so the
  // extension is ignored. See `LeaderLease.reconsider`.
  if (leadership === null || core.term !== term || core.tracker.quorum !== quorum) return;
  leadership.lease.extend(until, provenAt);
  leadership.heardAt = Math.max(leadership.heardAt, provenAt);
}
