/**
 * Rule R15 in the core. The other thread only extends a lease or a promise that has not expired.
 * The core reads its clock before it adopts the extension, so what it finds expired stays expired.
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
  // Bounded by the timing too, or a long promise would keep itself on the disk.
  const usualMs = Math.max(timing.promiseMs, timing.longestPromiseMs ?? 0);
  const promiseLimitMs = Math.min(core.promiseMaxMs, usualMs);
  return { mandate: { term, leader, timing, quorum: null, promiseLimitMs }, until, provenAt: 0 };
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
