/**
 * Keeps the work for a large spec from occupying the event loop, which also renews the lease. For
 * a small spec, nothing is deferred.
 */

import type { Clock, Millis, Timer } from '../base/clock.ts';
import { queueSlice, runSlice, type Work } from '../base/slices.ts';

const SMALL_BACKENDS_MAX = 256;
/** Between two pieces of work: timers and I/O run, and so do processes of lower priority. */
export const PAUSE_MS: Millis = 5;
const BETWEEN_RUNS_MS: Millis = 250;

export function isLarge(frontends: readonly { readonly backends: readonly unknown[] }[]): boolean {
  const total = frontends.reduce((sum, { backends }) => sum + Math.max(1, backends.length), 0);
  return total > SMALL_BACKENDS_MAX;
}

/** Runs a job in slices. All requests that arrive during a run cause one more run. */
export class PacedJob {
  readonly #clock: Clock;
  readonly #start: () => Work;
  #timer: Timer | null = null;
  #isRequested = false;

  constructor(clock: Clock, start: () => Work) {
    this.#clock = clock;
    this.#start = start;
  }

  request(): void {
    this.#isRequested = true;
    if (this.#timer === null) this.#runAfter(PAUSE_MS);
  }

  /** Also abandons the current run. */
  cancel(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #runAfter(delayMs: Millis): void {
    this.#timer = this.#clock.after(delayMs, () => {
      if (!this.#isRequested) return this.cancel();
      this.#isRequested = false;
      this.#step(this.#start());
    });
  }

  #step(work: Work): void {
    const timer = this.#timer;
    const { done } = runSlice(this.#clock, work);
    if (this.#timer !== timer) return;
    if (done === true) this.#runAfter(BETWEEN_RUNS_MS);
    else this.#timer = queueSlice(this.#clock, () => this.#step(work));
  }
}
