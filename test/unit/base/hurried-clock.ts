/** A clock on which every reading takes a millisecond, so that sliced work must pause often. */
import { setImmediate } from 'node:timers/promises';
import type { Clock, Millis, Timer } from '../../../src/base/clock.ts';

export class HurriedClock implements Clock {
  #now: Millis = 0;
  readonly #pending = new Set<{ readonly callback: () => void }>();

  now(): Millis {
    return this.#now++;
  }

  wallNow(): Millis {
    return this.#now;
  }

  after(_delayMs: Millis, callback: () => void): Timer {
    const entry = { callback };
    this.#pending.add(entry);
    return { cancel: () => void this.#pending.delete(entry) };
  }

  /** Fires timers in the order in which they were set until none is left; returns how many. */
  async drain(): Promise<number> {
    let fired = 0;
    await setImmediate();
    for (const entry of this.#pending) {
      this.#pending.delete(entry);
      entry.callback();
      fired++;
      await setImmediate();
    }
    return fired;
  }
}
