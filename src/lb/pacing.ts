/**
 * Keeps the work for a large spec from occupying the event loop, which also renews the lease. For
 * a small spec, nothing is deferred.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';

const SMALL_BACKENDS_MAX = 256;
/** Between two pieces of work: timers and I/O run, and so do processes of lower priority. */
export const PAUSE_MS: Millis = 5;
const BETWEEN_RUNS_MS: Millis = 250;

export function isLarge(frontends: readonly { readonly backends: readonly unknown[] }[]): boolean {
  const total = frontends.reduce((sum, { backends }) => sum + Math.max(1, backends.length), 0);
  return total > SMALL_BACKENDS_MAX;
}

/** Runs steps in separate turns. All requests that arrive during a run cause one more run. */
export class PacedSteps {
  readonly #clock: Clock;
  readonly #steps: readonly (() => void)[];
  #timer: Timer | null = null;
  #isRequested = false;

  constructor(clock: Clock, steps: readonly (() => void)[]) {
    this.#clock = clock;
    this.#steps = steps;
  }

  request(): void {
    this.#isRequested = true;
    if (this.#timer === null) this.#schedule(0, PAUSE_MS);
  }

  cancel(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #schedule(index: number, delayMs: Millis): void {
    this.#timer = this.#clock.after(delayMs, () => {
      if (index === 0 && !this.#isRequested) return this.cancel();
      if (index === 0) this.#isRequested = false;
      const timer = this.#timer;
      this.#steps[index]?.();
      if (this.#timer !== timer) return;
      if (index + 1 < this.#steps.length) this.#schedule(index + 1, PAUSE_MS);
      else this.#schedule(0, BETWEEN_RUNS_MS);
    });
  }
}
