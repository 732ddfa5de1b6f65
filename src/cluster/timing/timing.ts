/**
 * The timing profiles, which trade failover time against tolerance of slow hosts and links. A
 * profile's main value is the promise: how long a follower refuses to vote after a heartbeat.
 * docs/design/lease.md calls it E, and has the rules, such as R3.
 */
import type { Timing } from '../../raft/types.ts';
import type { TimingProfile } from '../spec/spec.ts';

/** ρ: the assumed bound on a clock's rate error. Real monotonic clocks are far better. */
export const CLOCK_DRIFT = 0.01;

/** Followers accept no promise outside this range (rule R3). */
export const promiseMsRange = { low: 100, high: 5000 } as const;

/** How long before the deadline the agent releases the VIP (rule R10). */
export const AGENT_MARGIN_MS = 60;

/**
 * The promise of `wan`. With `auto`, a leader switches to it when a majority cannot write to disk,
 * so followers record it on disk in advance (rule R2).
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
  // `wan` needs `longestPromiseMs` too. Without it, a follower would record a leader's shorter
  // promise on disk, and could not raise that again once its disk is full.
  wan: {
    heartbeatMs: 75,
    idleIntervalMs: 150,
    promiseMs: LONGEST_PROMISE_MS,
    jitterMs: 200,
    longestPromiseMs: LONGEST_PROMISE_MS,
  },
};

/**
 * The profiles that `auto` chooses from. Those slower than `wan` have longer promises, but keep its
 * heartbeat rate for the sake of older versions. Those honour any promise in a heartbeat (rule R3),
 * but report a missing leader after 600 ms of silence.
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
