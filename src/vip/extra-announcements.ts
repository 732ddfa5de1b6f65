/**
 * Announces held VIPs outside their regular schedule, in batches.
 *
 * Suppose that n1 resumes from a pause, and answers for a VIP that n2 holds by now. Some clients
 * then send to n1. n2 wins them back with one announcement at once, and another when n1's old lease
 * must have ended.
 */
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { BATCH_SIZE } from './announcing.ts';

/** The pause between two batches of announcements. */
const PAUSE_MS: Millis = 10;

export class ExtraAnnouncements {
  readonly #clock: Clock;
  readonly #announce: (address: string) => void;
  /**
   * By VIP, the earliest and the latest time for which an announcement has been requested. A
   * request for a time between the two is dropped: any client that it would have corrected is also
   * corrected by the announcement at the latest time.
   */
  readonly #due = new Map<string, readonly [first: Millis, last: Millis]>();
  #timer: Timer | null = null;

  /** @param announce must ignore a VIP that is not held */
  constructor(clock: Clock, announce: (address: string) => void) {
    this.#clock = clock;
    this.#announce = announce;
  }

  /** Announces the VIPs after each of the delays. */
  add(addresses: readonly string[], delaysMs: readonly [Millis, ...Millis[]]): void {
    if (addresses.length === 0) return;
    const now = this.#clock.now();
    for (const address of addresses) {
      const times = [...(this.#due.get(address) ?? []), ...delaysMs.map((ms) => now + ms)];
      this.#due.set(address, [Math.min(...times), Math.max(...times)]);
    }
    this.#schedule(0);
  }

  cancel(): void {
    this.#due.clear();
    this.#timer?.cancel();
  }

  #schedule(atLeastMs: Millis): void {
    this.#timer?.cancel();
    if (this.#due.size === 0) return;
    let next = Number.POSITIVE_INFINITY;
    for (const [first] of this.#due.values()) next = Math.min(next, first);
    const delayMs = Math.max(atLeastMs, next - this.#clock.now());
    this.#timer = this.#clock.after(delayMs, () => this.#sendBatch());
  }

  #sendBatch(): void {
    const now = this.#clock.now();
    const batch = [...this.#due].filter(([, [first]]) => first <= now).slice(0, BATCH_SIZE);
    for (const [address, [, last]] of batch) {
      if (last > now) this.#due.set(address, [last, last]);
      else this.#due.delete(address);
      this.#announce(address);
    }
    this.#schedule(PAUSE_MS);
  }
}
