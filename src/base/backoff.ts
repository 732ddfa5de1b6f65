/** Exponential backoff. It only computes the delays; the caller does the waiting. */
import type { Millis } from './clock.ts';
import type { Prng } from './prng.ts';

export interface BackoffOptions {
  readonly firstMs: Millis;
  readonly maxMs: Millis;
  /** Growth per attempt; 2 by default. */
  readonly factor?: number;
}

export class Backoff {
  readonly #options: BackoffOptions;
  readonly #random: Prng | undefined;
  #delayMs: Millis;

  /**
   * With `random`, {@link next} shortens each delay by up to a quarter, so that several hosts do
   * not all retry at the same moment.
   */
  constructor(options: BackoffOptions, random?: Prng) {
    this.#options = options;
    this.#random = random;
    this.#delayMs = options.firstMs;
  }

  /** The next delay, without jitter. */
  get delayMs(): Millis {
    return this.#delayMs;
  }

  get isAtMax(): boolean {
    return this.#delayMs === this.#options.maxMs;
  }

  /** Returns the next delay, and lengthens the one after it. */
  next(): Millis {
    const { maxMs, factor = 2 } = this.#options;
    const delayMs = this.#delayMs;
    this.#delayMs = Math.min(maxMs, delayMs * factor);
    return delayMs * (1 - (this.#random?.() ?? 0) / 4);
  }

  reset(): void {
    this.#delayMs = this.#options.firstMs;
  }
}
