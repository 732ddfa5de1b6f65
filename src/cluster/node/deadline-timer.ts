/**
 * One timer for a deadline that keeps moving. After a stall, the event loop runs timers before it
 * reads sockets. A follower could then start an election while the leader's heartbeats lay unread
 * in its socket. To prevent that, a timer that fires late lets the sockets be read before it acts.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';

/** A timer this late indicates an event-loop stall. */
const LATE_MS: Millis = 10;
/**
 * When the deadline moves later by less than this, the running timer is kept. When it moves
 * further, the timer is set again, because it would wake the process needlessly.
 */
const EARLY_MS: Millis = 5;

export interface DeadlineEvents {
  /**
   * Called after a stall of the event loop, before the sockets are read. The handler should check
   * whether the lease has expired, and leave everything else to `due`.
   */
  readonly late: () => void;
  /**
   * If this returns true, even a late timer calls `due` without waiting for the sockets to be read.
   * That suits work that no unread message can change.
   */
  readonly isUrgent?: () => boolean;
  /** The timer has fired, possibly early. The handler must call {@link DeadlineTimer.arm} again. */
  readonly due: () => void;
}

export class DeadlineTimer {
  readonly #clock: Clock;
  readonly #yieldToIo: (callback: () => void) => void;
  readonly #events: DeadlineEvents;
  #armed: { readonly handle: Timer; readonly at: Millis } | null = null;
  #yielding = false;
  #closed = false;

  constructor(clock: Clock, yieldToIo: (callback: () => void) => void, events: DeadlineEvents) {
    this.#clock = clock;
    this.#yieldToIo = yieldToIo;
    this.#events = events;
  }

  /** Makes the timer fire no later than `at`; Infinity cancels it. */
  arm(at: Millis): void {
    if (this.#closed || this.#yielding) return;
    if (this.#armed !== null) {
      if (this.#armed.at <= at && at - this.#armed.at < EARLY_MS) return;
      this.#armed.handle.cancel();
      this.#armed = null;
    }
    if (at === Number.POSITIVE_INFINITY) return;
    const handle = this.#clock.after(at - this.#clock.now(), () => this.#fired(at));
    this.#armed = { handle, at };
  }

  close(): void {
    this.#closed = true;
    this.#armed?.handle.cancel();
  }

  #fired(at: Millis): void {
    this.#armed = null;
    if (this.#closed) return;
    if (this.#clock.now() - at <= LATE_MS) {
      this.#events.due();
      return;
    }
    this.#events.late();
    if (this.#events.isUrgent?.() === true) {
      this.#events.due();
      return;
    }
    this.#yielding = true;
    this.#yieldToIo(() => {
      this.#yielding = false;
      if (!this.#closed) this.#events.due();
    });
  }
}
