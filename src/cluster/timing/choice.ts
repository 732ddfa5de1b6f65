/**
 * Chooses the active timing profile: the spec's, or with `auto` the fastest that the leader
 * measures to be stable. A profile sets the heartbeat interval and the promise, which is how long a
 * follower refuses to vote after a heartbeat. The choice affects only availability: any timing
 * within the bounds keeps the lease exclusive. Rules such as R2 are in docs/design/lease.md.
 *
 * Each time that a quorum acknowledges a round of heartbeats, the leader measures a delay: the age
 * of the previous acknowledged round, minus the heartbeat interval. It includes everything that
 * uses up a lease: the round trip, event-loop lag on both sides and TCP retransmissions. Three
 * times its 99.9th percentile must fit in the delay that the profile tolerates.
 *
 * One delay near that limit selects a slower profile, while a faster one needs a quiet period.
 * Followers adopt the leader's profile and keep it when they become leader. The profiles slower
 * than `wan` add seconds to each failover, so only an expired lease selects them.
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
 * A leader without a quorum requests ever shorter promises (rule R9). Followers wait this long
 * before they adopt a shorter one, so that they do not mistake that for a faster profile.
 */
const ADOPT_SHORTER_AFTER_MS: Millis = 1_000;

/** The profiles of `auto`, from the shortest promise to the longest. */
const ladder = ['lan', 'balanced', 'wan', 'slow', 'slowest'] as const;
type Step = (typeof ladder)[number];
const firstStep: Step = 'balanced';
/**
 * The slowest profile that works while followers cannot write. They must write any longer promise
 * to disk before they can acknowledge it (rule R2).
 */
const longestDisklessStep: Step = 'wan';

/**
 * The tolerated delay must be at least `HEADROOM` times the percentile of the delays, and
 * `SINGLE_HEADROOM` times any single delay.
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
  /** The idle heartbeat interval at the previous sample, since the timing may have changed. */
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
   * A quorum has acknowledged a round when the previous one was `ageMs` old. Returns whether the
   * timing changed.
   *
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

  /** A deposed leader turned out to be alive, so the promises were too short. */
  deposedLiveLeader(now: Millis): boolean {
    return this.#isAuto && this.#lengthen(now, 'a live leader lost its leadership', true);
  }

  /** This node lost its lease and was re-elected at once: the promises were too short. */
  reelected(now: Millis): boolean {
    return this.#isAuto && this.#lengthen(now, 'the lease expired on a live leader', true);
  }

  /**
   * No election could succeed now, so an expired lease would leave the VIP without a holder.
   * Selects the longest promise that needs no disk write. Returns whether the timing changed.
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
      // This is a getter because computing it sorts the samples, and the leader calls `view` for
      // each message.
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
   * Chooses a slower or a faster profile by the percentile of the delays. With few samples, the
   * percentile is just the largest one. It can then prevent a faster profile, but does not force a
   * slower one.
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
    // Restart the quiet period, even at the slowest profile.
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
