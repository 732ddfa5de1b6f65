/**
 * The timing profiles, which trade failover time against tolerance of slow hosts and links. A
 * profile's main value is the promise, which is how long a follower refuses to vote after a
 * heartbeat. Rules such as R3 are in docs/design/lease.md, where the promise's length is called E.
 */
import type { Timing } from '../../raft/types.ts';
import type { TimingProfile } from '../spec/spec.ts';

/**
 * The most that a clock is assumed to run fast or slow, as a ratio; the design calls it ρ. Real
 * monotonic clocks are far more accurate.
 */
export const CLOCK_DRIFT = 0.01;

/** Followers accept no promise outside this range (rule R3). */
export const promiseMsRange = { low: 100, high: 5000 } as const;

/** How long before the deadline the agent releases the VIP (rule R10). */
export const AGENT_MARGIN_MS = 60;

/**
 * The promise of the profile `wan`. With `auto`, a leader switches to `wan` when a majority cannot
 * write to disk. A follower may only make a promise whose length it has on disk (rule R2), so
 * followers write this length in advance, while they still can.
 */
const LONGEST_PROMISE_MS = 600;

const profiles: Readonly<Record<Exclude<TimingProfile, 'auto'>, Timing>> = {
  lan: {
    heartbeatMs: 30,
    idleIntervalMs: 57,
    promiseMs: 230,
    jitterMs: 60,
    longestPromiseMs: LONGEST_PROMISE_MS,
  },
  balanced: {
    heartbeatMs: 50,
    idleIntervalMs: 100,
    promiseMs: 400,
    jitterMs: 150,
    longestPromiseMs: LONGEST_PROMISE_MS,
  },
  // `wan` sets `longestPromiseMs` too, although its own promise is that long. Without the field, a
  // follower would overwrite the length on its disk when a leader asks for shorter promises. If the
  // disk then filled up, the follower could not return to the long promise.
  wan: {
    heartbeatMs: 75,
    idleIntervalMs: 150,
    promiseMs: LONGEST_PROMISE_MS,
    jitterMs: 200,
    longestPromiseMs: LONGEST_PROMISE_MS,
  },
};

/**
 * The profiles that `auto` chooses from. `slow` and `slowest` have longer promises than `wan`, but
 * send heartbeats just as often.
 */
export const autoSteps = {
  ...profiles,
  slow: { ...profiles.wan, promiseMs: 1_200, jitterMs: 300 },
  slowest: { ...profiles.wan, promiseMs: 2_400, jitterMs: 400 },
} as const satisfies Record<string, Timing>;

/** The values of a profile. `auto` starts as `balanced`; see choice.ts. */
export function timingOf(timing: TimingProfile | Timing): Timing {
  if (typeof timing !== 'string') return timing;
  return profiles[timing === 'auto' ? 'balanced' : timing];
}

/** The name to show for a timing: its profile, or `custom`. */
export function timingName(timing: TimingProfile | Timing): string {
  return typeof timing === 'string' ? timing : 'custom';
}

/**
 * The length of the lease: how long after *sending* a heartbeat a leader may rely on a promise of
 * `promiseMs`, allowing for clock drift. The design calls it L(E).
 */
export function leaseMs(promiseMs: number): number {
  return Math.floor((promiseMs * (1 - CLOCK_DRIFT)) / (1 + CLOCK_DRIFT));
}

/** Validates explicit values. Returns one `field: requirement` line per problem. */
export function timingProblems(timing: Timing): string[] {
  const { heartbeatMs, promiseMs, jitterMs } = timing;
  const { low, high } = promiseMsRange;
  const problems: string[] = [];
  if (promiseMs < low || promiseMs > high) {
    problems.push(`promise: must be ${low}ms to ${high}ms (is ${promiseMs}ms)`);
  }
  if (heartbeatMs < 10) problems.push(`heartbeat: must be at least 10ms (is ${heartbeatMs}ms)`);
  // Two lost heartbeats in a row must not cost the lease.
  if (heartbeatMs * 3 > promiseMs) {
    problems.push(
      `heartbeat: must be at most a third of promise (is ${heartbeatMs}ms, promise ${promiseMs}ms)`,
    );
  }
  if (jitterMs < 10 || jitterMs > 5000) {
    problems.push(`jitter: must be 10ms to 5000ms (is ${jitterMs}ms)`);
  }
  // The lease minus the margin must cover a heartbeat interval.
  if (leaseMs(promiseMs) - AGENT_MARGIN_MS < heartbeatMs) {
    problems.push(`promise: leaves no lease time after the margin of ${AGENT_MARGIN_MS}ms`);
  }
  return problems;
}
