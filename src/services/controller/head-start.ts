/**
 * While another load balancer may still be running, it gets a head start: Holdfast waits before it
 * gives a Service an address, so that the other load balancer can serve the Service first. This
 * file keeps the timers for those waits.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';

export const HEAD_START_MS: Millis = 25_000;

export class HeadStart {
  readonly #clock: Clock;
  readonly #onEnd: () => void;
  /** When each Service's wait ends, by UID. */
  #endsAt = new Map<string, Millis>();
  #timer: Timer | null = null;

  constructor(clock: Clock, onEnd: () => void) {
    this.#clock = clock;
    this.#onEnd = onEnd;
  }

  /** Times exactly these Services from now on, and returns those that must still wait. */
  follow(uids: readonly string[]): ReadonlySet<string> {
    const now = this.#clock.now();
    this.#endsAt = new Map(uids.map((it) => [it, this.#endsAt.get(it) ?? now + HEAD_START_MS]));
    const waiting = [...this.#endsAt].filter(([, at]) => at > now).sort((a, b) => a[1] - b[1]);
    this.#timer?.cancel();
    this.#timer = waiting[0] ? this.#clock.after(waiting[0][1] - now, this.#onEnd) : null;
    return new Set(waiting.map(([uid]) => uid));
  }
}
