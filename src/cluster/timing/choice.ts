/**
 * Chooses the active timing profile. That is the profile in the spec or, with `auto`, the fastest
 * one that the leader measures to be stable. A profile sets the heartbeat interval and the promise,
 * which is how long a follower refuses to vote after a heartbeat. The choice affects only
 * availability, because every permitted timing keeps the lease exclusive. Rules such as R2 are in
 * docs/design/lease.md.
 *
 * Each time that a quorum acknowledges a round of heartbeats, the leader measures a delay: the age
 * of the previous acknowledged round, minus the heartbeat interval. This delay includes everything
 * that uses up a lease: the round trip, event-loop lag on both sides and TCP retransmissions. A
 * profile counts as stable if it tolerates three times the 99.9th percentile of the delays.
 *
 * A single delay that comes close to what the profile tolerates selects a slower profile at once. A
 * faster profile is tried only after a period without such delays. The profiles slower than `wan`
 * add seconds to each failover, so they are selected only after a lease has really expired.
 * Followers adopt the leader's profile, and keep it when they become leader.
 */

import type { Millis } from '../../base/clock.ts';
import { idleHeartbeatMs } from '../../raft/config.ts';
import type { Timing } from '../../raft/types.ts';
import type { TimingProfile } from '../spec/spec.ts';
import { AGENT_MARGIN_MS, autoSteps, leaseMs, timingName, timingOf } from './timing.ts';

export interface TimingLimits {
  /** The minimum time before a faster profile is tried. */
  readonly shortenAfterMs: Millis;
  /** The minimum number of measured delays before a faster profile is tried. */
  readonly delaysNeeded: number;
}

export const defaultTimingLimits: TimingLimits = { shortenAfterMs: 20_000, delaysNeeded: 120 };

/** The active timing, and the reason for it. */
export interface TimingView {
  readonly name: string;
  readonly timing: Timing;
  readonly reason: string;
  /** The 99.9th percentile of this leadership's delays; null without samples. */
  readonly delayMs: Millis | null;
  /** How often `auto` has changed the profile on this node. */
  readonly changes: number;
}

/**
 * Followers infer the leader's profile from the promise that it requests. But a leader that has
 * lost its quorum also requests ever shorter promises (rule R9). So that they do not mistake that
 * for a faster profile, followers wait this long before they adopt a shorter promise.
 */
const ADOPT_SHORTER_AFTER_MS: Millis = 1_000;

/** The profiles of `auto`, from the shortest promise to the longest. */
const ladder = ['lan', 'balanced', 'wan', 'slow', 'slowest'] as const;
type Step = (typeof ladder)[number];
const firstStep: Step = 'balanced';
/**
 * The slowest profile that works while followers cannot write to disk. A follower has this
 * profile's promise on disk in advance. It would have to write a longer promise before it could
 * acknowledge it (rule R2).
 */
const longestDisklessStep: Step = 'wan';

/**
 * A profile is too fast unless the delay that it tolerates is at least `HEADROOM` times the 99.9th
 * percentile of the measured delays, and `SINGLE_HEADROOM` times each single delay.
 */
const HEADROOM = 3;
const SINGLE_HEADROOM = 2;
const PERCENTILE = 0.999;
/** About two minutes of heartbeats at the shortest timing. */
const DELAYS_KEPT = 2_048;
const EVALUATE_EVERY_MS: Millis = 1_000;
/** Each slowdown doubles the wait before a faster profile is tried, up to this factor. */
const MAX_WAIT_FACTOR = 32;

/** The longest delay that a timing tolerates before the agent releases the VIP. */
export function toleratedDelayMs(timing: Timing): Millis {
  return leaseMs(timing.promiseMs) - AGENT_MARGIN_MS - idleHeartbeatMs(timing);
}

export class TimingChoice {
  readonly #limits: TimingLimits;
  #spec: TimingProfile | Timing;
  #step: Step = firstStep;
  #reason = 'initial profile';
  #changes = 0;
  /** A ring buffer of the latest delays. */
  readonly #delays = new Float64Array(DELAYS_KEPT);
  #count = 0;
  /**
   * The heartbeat interval of an idle cluster, as it was when the previous delay was measured. It
   * is kept because the timing may have changed since, and the next round may still have used the
   * old interval.
   */
  #pauseMs: Millis = 0;
  #settledAt: Millis | null = null;
  #evaluateAt: Millis = Number.NEGATIVE_INFINITY;
  #waitFactor = 1;
  #hasDiskProblem = false;
  /** Since when the leader has requested shorter promises than the active ones. */
  #shorterSince: Millis | null = null;

  constructor(spec: TimingProfile | Timing, limits: TimingLimits = defaultTimingLimits) {
    this.#spec = spec;
    this.#limits = limits;
  }

  get timing(): Timing {
    return this.#isAuto ? autoSteps[this.#step] : timingOf(this.#spec);
  }

  setSpec(spec: TimingProfile | Timing): void {
    this.#spec = spec;
  }

  /** Whether any follower cannot write its log. */
  setDiskProblem(hasDiskProblem: boolean): void {
    this.#hasDiskProblem = hasDiskProblem;
  }

  /** The leader requested a promise of `promiseMs`. Returns whether the timing changed. */
  heard(promiseMs: Millis, now: Millis): boolean {
    this.#count = 0;
    this.#hasDiskProblem = false;
    this.#settledAt = null;
    const step = ladder.find((each) => autoSteps[each].promiseMs >= promiseMs) ?? 'wan';
    if (!this.#isAuto || step === this.#step) {
      this.#shorterSince = null;
      return false;
    }
    if (ladder.indexOf(step) < ladder.indexOf(this.#step)) {
      this.#shorterSince ??= now;
      if (now - this.#shorterSince < Math.max(ADOPT_SHORTER_AFTER_MS, this.timing.promiseMs))
        return false;
    }
    this.#shorterSince = null;
    return this.#switchTo(step, 'chosen by the leader');
  }

  /**
   * Call when a quorum has acknowledged a round of heartbeats. Returns whether the timing changed.
   *
   * @param ageMs how long ago the previous acknowledged round was sent
   * @param wasExtended whether the standby thread has renewed the lease meanwhile
   */
  proved(now: Millis, ageMs: Millis, wasExtended = false): boolean {
    const pauseMs = idleHeartbeatMs(this.timing);
    const delayMs = Math.max(0, ageMs - Math.max(pauseMs, this.#pauseMs));
    this.#pauseMs = pauseMs;
    this.#delays[this.#count % DELAYS_KEPT] = delayMs;
    this.#count += 1;
    this.#settledAt ??= now;
    if (!this.#isAuto) return false;
    if (delayMs * SINGLE_HEADROOM > toleratedDelayMs(this.timing)) {
      const leaseExpired = !wasExtended && delayMs > toleratedDelayMs(this.timing);
      return this.#lengthen(now, `the quorum answered ${inMs(delayMs)} late`, leaseExpired);
    }
    if (now < this.#evaluateAt) return false;
    this.#evaluateAt = now + EVALUATE_EVERY_MS;
    return this.#evaluate(now);
  }

  /**
   * Call when this node has replaced a silent leader that turns out to be alive. The promises were
   * then too short, so `auto` selects a slower profile. Returns whether the timing changed.
   */
  deposedLiveLeader(now: Millis): boolean {
    return this.#isAuto && this.#lengthen(now, 'a live leader lost its leadership', true);
  }

  /**
   * Call when this node has lost its lease and was re-elected at once. The promises were then too
   * short, so `auto` selects a slower profile. Returns whether the timing changed.
   */
  reelected(now: Millis): boolean {
    return this.#isAuto && this.#lengthen(now, 'the lease expired on a live leader', true);
  }

  /**
   * Call while too many voters cannot write to disk for an election to succeed. An expired lease
   * would then leave the VIP without a holder. To make an expiry unlikely, `auto` selects the
   * longest promise that needs no disk write. Returns whether the timing changed.
   */
  holdLongestPromise(now: Millis): boolean {
    this.#settledAt = now;
    // Postpone the next evaluation, so that it does not switch away from this profile.
    this.#evaluateAt = now + EVALUATE_EVERY_MS;
    if (!this.#isAuto || this.#step === longestDisklessStep) return false;
    return this.#switchTo(
      longestDisklessStep,
      'a majority cannot write its log and could not elect a leader',
    );
  }

  view(): TimingView {
    const name = timingName(this.#spec);
    const delayMs = (): Millis | null => (this.#count === 0 ? null : this.#delay());
    return {
      name: this.#isAuto ? `${name} (${this.#step})` : name,
      timing: this.timing,
      reason: this.#isAuto ? this.#reason : 'set in the spec',
      // Computing the percentile sorts the samples, and the leader calls `view` for each message. A
      // getter does that work only when someone reads the value.
      get delayMs() {
        return delayMs();
      },
      changes: this.#changes,
    };
  }

  get #isAuto(): boolean {
    return this.#spec === 'auto';
  }

  /**
   * Chooses a slower or a faster profile by the 99.9th percentile of the delays. With fewer than a
   * thousand samples, that percentile is just the largest delay, which may be an outlier. So it may
   * then prevent a switch to a faster profile, but does not cause a switch to a slower one.
   */
  #evaluate(now: Millis): boolean {
    const delayMs = this.#delay();
    const measured = `quorum round trips take ${inMs(delayMs)} (99.9 %)`;
    const isPercentile = this.#count * (1 - PERCENTILE) >= 1;
    if (isPercentile && delayMs * HEADROOM > toleratedDelayMs(this.timing)) {
      return this.#lengthen(now, measured);
    }
    const shorter = ladder[ladder.indexOf(this.#step) - 1];
    this.#reason = measured;
    if (shorter === undefined || delayMs * HEADROOM > toleratedDelayMs(autoSteps[shorter]))
      return false;
    const settledMs = now - (this.#settledAt ?? now);
    const { shortenAfterMs, delaysNeeded } = this.#limits;
    if (this.#count < delaysNeeded || settledMs < shortenAfterMs * this.#waitFactor) return false;
    this.#settledAt = now;
    return this.#switchTo(shorter, measured);
  }

  #lengthen(now: Millis, reason: string, leaseExpired = false): boolean {
    // Restart the wait before a faster profile is tried, even if there is no slower one to select.
    this.#settledAt = now;
    const longer = ladder[ladder.indexOf(this.#step) + 1];
    if (longer === undefined) return false;
    const isBackoff = ladder.indexOf(longer) > ladder.indexOf(longestDisklessStep);
    if (isBackoff && (!leaseExpired || this.#hasDiskProblem)) return false;
    this.#waitFactor = Math.min(2 * this.#waitFactor, MAX_WAIT_FACTOR);
    return this.#switchTo(longer, reason);
  }

  #switchTo(step: Step, reason: string): true {
    this.#step = step;
    this.#reason = reason;
    this.#changes += 1;
    return true;
  }

  #delay(): Millis {
    const kept = this.#delays.slice(0, Math.min(this.#count, DELAYS_KEPT)).sort();
    return kept[Math.ceil(PERCENTILE * kept.length) - 1] ?? 0;
  }
}

function inMs(delayMs: Millis): string {
  return `${delayMs.toFixed(1)} ms`;
}
