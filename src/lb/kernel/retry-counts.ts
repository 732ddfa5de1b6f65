/**
 * Polls a forwarder's counters of refused connections that the kernel has retried (refusals.ts),
 * while any of its plans has `retries` set. This is separate from the periodic count of open
 * connections, which lists the conntrack table, and therefore runs too rarely on a busy host.
 */
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Forwarder, ForwardPlan } from '../ports.ts';

export const POLL_MS: Millis = 1_000;
/** With thousands of counters, polling slows down so that it takes at most 1% of the time. */
const POLL_SHARE = 100;

export interface RetryCountsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly forwarder: Pick<Forwarder, 'retried'>;
  /** The kernel has retried a refused connection of this frontend since the last poll. */
  readonly onRetried: (frontend: string) => void;
}

/** Invariant: `#timer` is set from when a poll is scheduled until that poll has ended. */
export class RetryCounts {
  readonly #deps: RetryCountsDeps;
  #isWanted = false;
  #timer: Timer | null = null;
  #counts: Readonly<Record<string, number>> = {};
  #lastPollMs: Millis = 0;

  constructor(deps: RetryCountsDeps) {
    this.#deps = deps;
  }

  follow(plans: readonly ForwardPlan[]): void {
    this.#isWanted = plans.some(({ retries }) => retries === true);
    if (this.#timer === null) this.#pollAfter(POLL_MS);
  }

  stop(): void {
    this.#isWanted = false;
    this.#timer?.cancel();
  }

  #pollAfter(delayMs: Millis): void {
    const { clock } = this.#deps;
    this.#timer = this.#isWanted ? atBeat(clock, delayMs, () => void this.#poll()) : null;
  }

  async #poll(): Promise<void> {
    const { clock, log, forwarder, onRetried } = this.#deps;
    const [began, before] = [clock.now(), this.#counts];
    try {
      this.#counts = (await forwarder.retried?.()) ?? {};
    } catch (error) {
      log.debug('lb.not-counted', { reason: describeError(error) });
    }
    const tookMs = clock.now() - began;
    // The pause is proportional to the duration of a poll. The shorter of the last two durations is
    // used, because a single slow poll has probably only waited for a CPU.
    this.#pollAfter(Math.max(POLL_MS, Math.min(tookMs, this.#lastPollMs) * POLL_SHARE));
    this.#lastPollMs = tookMs;
    for (const [frontend, count] of Object.entries(this.#counts)) {
      if (count !== before[frontend]) onRetried(frontend);
    }
  }
}
