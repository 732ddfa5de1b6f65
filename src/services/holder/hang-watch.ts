/**
 * Finds out whether another member's host hangs.
 *
 * Suppose that n1 still answers pings, but that its agent is no longer heard. If only the agent has
 * stopped or crashed, n1's pods still serve their connections, which must be left alone. If the
 * whole host hangs, its clients should be reset. A TCP connection to the agent's port tells the two
 * cases apart: without an agent, n1's kernel refuses the connection, whereas a hung agent's port
 * stays open.
 */
import type { Clock, Millis } from '../../base/clock.ts';

const PROBE_EVERY_MS: Millis = 2_000;

export class HangWatch {
  readonly #clock: Clock;
  readonly #refuses: () => Promise<boolean>;
  #probedAt = Number.NEGATIVE_INFINITY;
  /**
   * The times of the first and the latest probe in the current series of probes that were not
   * refused. Null after a refusal, and after a pause in the probing.
   */
  #unrefused: { readonly from: Millis; readonly to: Millis } | null = null;

  constructor(clock: Clock, refuses: () => Promise<boolean>) {
    this.#clock = clock;
    this.#refuses = refuses;
  }

  /**
   * Whether the agent's port has refused no probe for this long. The call also sends the next probe
   * when one is due, so repeat it at least every second. After a pause of more than two probes, the
   * time counts from zero again.
   */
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
