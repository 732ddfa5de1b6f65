/**
 * Tells a hung host from one whose agent has stopped or crashed, and whose pods still serve. Both
 * answer pings, but only the second refuses connections to the agent's port.
 */
import type { Clock, Millis } from '../../base/clock.ts';

const PROBE_EVERY_MS: Millis = 2_000;

export class HangWatch {
  readonly #clock: Clock;
  readonly #refuses: () => Promise<boolean>;
  #probedAt = Number.NEGATIVE_INFINITY;
  /** The first and the latest of the consecutive probes without a refusal. */
  #unrefused: { readonly from: Millis; readonly to: Millis } | null = null;

  constructor(clock: Clock, refuses: () => Promise<boolean>) {
    this.#clock = clock;
    this.#refuses = refuses;
  }

  /** Call at least every second while the agent is not heard. A pause starts the count anew. */
  hasLasted(forMs: Millis): boolean {
    const now = this.#clock.now();
    if (now - this.#probedAt > 2 * PROBE_EVERY_MS) this.#unrefused = null;
    if (now - this.#probedAt >= PROBE_EVERY_MS) {
      this.#probedAt = now;
      void this.#refuses().then((isRefused) => {
        this.#unrefused = isRefused ? null : { from: this.#unrefused?.from ?? now, to: now };
      });
    }
    return this.#unrefused !== null && this.#unrefused.to - this.#unrefused.from >= forMs;
  }
}
