/**
 * Times how long each backend has been failing while another one is up. Probes see a shared outage
 * begin and end at different moments: an API server queries etcd once a second, waits 2 s for the
 * reply, and serves the previous result meanwhile. Only a difference that outlasts the grace period
 * is attributed to one backend.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { isOutage, isOutranked, type Member } from './health.ts';

const MIN_GRACE_MS: Millis = 4_000;
const GRACE_INTERVALS = 4;
/** API servers reconnect to etcd with backoff, so after a long outage they return far apart. */
const MAX_RECOVERY_MS: Millis = 120_000;

export class GracePeriods<Key> {
  readonly #clock: Clock;
  readonly #onOverdue: (key: Key) => void;
  readonly #timers = new Map<Key, Timer>();
  /** The current outage of all backends. */
  #outageSince: Millis | null = null;

  constructor(clock: Clock, onOverdue: (key: Key) => void) {
    this.#clock = clock;
    this.#onOverdue = onOverdue;
  }

  /** Starts and cancels timers to match the current health of all backends. */
  update(backends: ReadonlyMap<Key, Member>, intervalMs: Millis): void {
    const now = this.#clock.now();
    const members = [...backends.values()];
    const outageMs = Math.min(now - (this.#outageSince ?? now), MAX_RECOVERY_MS);
    const graceMs = Math.max(MIN_GRACE_MS, GRACE_INTERVALS * intervalMs, outageMs);
    this.#outageSince = isOutage(members) ? (this.#outageSince ?? now) : null;
    for (const [key, timer] of this.#timers) {
      const member = backends.get(key);
      if (member !== undefined && isOutranked(member, members)) continue;
      timer.cancel();
      this.#timers.delete(key);
    }
    for (const [key, member] of backends) {
      if (this.#timers.has(key) || !isOutranked(member, members)) continue;
      this.#timers.set(
        key,
        this.#clock.after(graceMs, () => this.#onOverdue(key)),
      );
    }
  }

  stop(): void {
    for (const timer of this.#timers.values()) timer.cancel();
    this.#timers.clear();
  }
}
