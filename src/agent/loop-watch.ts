/**
 * Logs event-loop lag that endangers the lease. If the agent renews the lease too late, the fence
 * blocks the VIP. The other members cannot see that lag was the cause, so this host logs it.
 */
import { atBeat, type Clock, type Millis, type Timer } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';

export interface LoopWatchDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** The longest lag that the lease tolerates. */
  readonly spareMs: () => Millis;
  /** The longest delay of a timer since the last call. */
  readonly longestDelay: () => Millis;
}

const CHECK_EVERY_MS: Millis = 1_000;
/** Lag above this fraction of the tolerated lag is logged. */
const WARN_RATIO = 0.5;
/** The minimum time between two warnings. The metrics show the lag in more detail. */
const QUIET_MS: Millis = 10_000;

export function watchLoop(deps: LoopWatchDeps): { close(): void } {
  const { clock, log, spareMs, longestDelay } = deps;
  let loggedAt = Number.NEGATIVE_INFINITY;
  let timer: Timer;
  const check = (): void => {
    const [delayMs, spare] = [Math.round(longestDelay()), Math.round(spareMs())];
    if (delayMs < spare * WARN_RATIO || clock.now() - loggedAt < QUIET_MS) return;
    loggedAt = clock.now();
    log.warn('agent.loop-late', { delayMs, leaseSpareMs: spare });
  };
  const wait = (): void => {
    timer = atBeat(clock, CHECK_EVERY_MS, () => {
      wait();
      check();
    });
  };
  wait();
  return { close: () => timer.cancel() };
}
