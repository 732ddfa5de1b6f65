/**
 * Time as an argument. Everything that waits or compares instants takes a {@link Clock}, so that a
 * test or the simulator can be the clock. Instants are milliseconds (fractions allowed) on one
 * monotonic axis with an arbitrary origin; they mean nothing to another process.
 */

/** A duration or a monotonic instant, in milliseconds. */
export type Millis = number;

/** A pending callback; cancelling twice, or after it ran, does nothing. */
export interface Timer {
  cancel(): void;
}

export interface Clock {
  /**
   * The current instant, read afresh on each call. A time that the event loop has cached would be
   * too early, so an expired lease could seem valid.
   */
  now(): Millis;
  /**
   * Wall-clock time in ms since 1970, for display and certificates only; never compared with `now`.
   */
  wallNow(): Millis;
  /**
   * Runs `callback` once, after `delayMs` or later. The delay may be counted from the start of the
   * current turn of the event loop. If that turn has been long, the callback can therefore run less
   * than `delayMs` after this call.
   */
  after(delayMs: Millis, callback: () => void): Timer;
}

/**
 * The clock of this machine.
 *
 * @param now the monotonic source; the agent plugs in CLOCK_MONOTONIC_RAW, which NTP does not slew.
 */
export function systemClock(now: () => Millis = () => performance.now()): Clock {
  return {
    now,
    wallNow: () => Date.now(),
    after(delayMs, callback) {
      // Node.js truncates fractions of a millisecond, and counts from the start of the loop
      // iteration, so its timers can fire early. The caller would then have to sleep again, and
      // wakeups dominate idle CPU use. The delay is therefore rounded up, and 1 ms is added.
      const handle = setTimeout(callback, delayMs > 0 ? Math.ceil(delayMs) + 1 : 0);
      return { cancel: () => clearTimeout(handle) };
    },
  };
}

/** Resolves `delayMs` from now on `clock`. */
export function sleep(clock: Clock, delayMs: Millis): Promise<void> {
  return new Promise((resolve) => clock.after(delayMs, resolve));
}

/**
 * Runs `callback` after `delayMs`, but only once the event loop has polled for I/O again. Use it
 * for timeouts. After this process has stalled, timers fire before pending input is read, so a
 * plain timer would blame the peer for our own delay. This sets a second timer from the first, and
 * Node.js runs that one only after its next poll for I/O.
 */
export function afterReading(clock: Clock, delayMs: Millis, callback: () => void): Timer {
  let timer = clock.after(delayMs, () => {
    timer = clock.after(1, callback);
  });
  return { cancel: () => timer.cancel() };
}

/** The result of `work`; null if it fails or times out. */
export function within<T>(clock: Clock, limitMs: Millis, work: Promise<T>): Promise<T | null> {
  return new Promise((resolve) => {
    const timer = afterReading(clock, limitMs, () => resolve(null));
    const end = (answer: T | null): void => {
      timer.cancel();
      resolve(answer);
    };
    work.then(end, () => end(null));
  });
}

/**
 * Runs `callback` about `everyMs` from now, when the clock reads a multiple of `everyMs` (a
 * *beat*). This aligns periodic tasks, so that the CPU wakes once for all of them.
 */
export function atBeat(clock: Clock, everyMs: Millis, callback: () => void): Timer {
  const restMs = everyMs - (clock.now() % everyMs);
  // A timer that fired slightly early must not run twice for one beat.
  return clock.after(restMs < everyMs / 2 ? restMs + everyMs : restMs, callback);
}
