/**
 * Keeps routine work out of the way while a VIP moves.
 *
 * When a VIP moves from n1 to n2, both hosts see their addresses change, and would react with
 * checks that take time. But n1 must vote for n2 just then, and n2 must serve the clients that
 * reconnect. So each claim or release begins a short *quiet period*, and the check runs once at its
 * end.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';

export class QuietPeriod {
  readonly #clock: Clock;
  readonly #durationMs: Millis;
  readonly #act: () => void;
  #endsAt: Millis = Number.NEGATIVE_INFINITY;
  #timer: Timer | null = null;

  constructor(clock: Clock, durationMs: Millis, act: () => void) {
    this.#clock = clock;
    this.#durationMs = durationMs;
    this.#act = act;
  }

  /** Starts a quiet period, or prolongs the current one. Call when a VIP is claimed or released. */
  begin(): void {
    this.#endsAt = this.#clock.now() + this.#durationMs;
  }

  /**
   * Runs the action now. During a quiet period, all calls result in one run at the period's end.
   */
  act(): void {
    const waitMs = this.#endsAt - this.#clock.now();
    if (waitMs <= 0) {
      this.#act();
      return;
    }
    this.#timer ??= this.#clock.after(waitMs, () => {
      this.#timer = null;
      this.act();
    });
  }

  /** Like {@link act}, but starts a quiet period first, so that a burst of calls causes one run. */
  actLater(): void {
    if (this.#timer !== null) return;
    this.begin();
    this.act();
  }

  close(): void {
    this.#timer?.cancel();
  }
}
