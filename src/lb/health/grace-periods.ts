/**
 * Times how long each backend has been failing while another one is up, and blames the backend only
 * after a grace period. The wait is needed because an etcd outage, which hits all API servers at
 * once, shows in their probes at different moments: an API server queries etcd once a second, waits
 * 2 s for the reply, and reports the previous result meanwhile.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { type Health, isBrokenAlone, isOutage, isOutranked, type Member } from './health.ts';

const MIN_GRACE_MS: Millis = 4_000;
const GRACE_INTERVALS = 4;
/**
 * API servers reconnect to etcd with backoff, so after a long outage some recover much later than
 * others. To avoid blaming the late ones, the grace period grows to the length of the outage, up to
 * this limit.
 */
const MAX_RECOVERY_MS: Millis = 120_000;

/**
 * The flags in a backend's `health`, each with its condition. A flag is set once the condition has
 * held for a grace period, and is cleared as soon as the condition no longer holds.
 */
const FLAGS = [
  { flag: 'overdue', holds: isOutranked },
  { flag: 'resetDue', holds: isBrokenAlone },
] as const;

export class GracePeriods<Backend extends { health: Health }> {
  readonly #clock: Clock;
  readonly #onExpiry: () => void;
  readonly #flags = FLAGS.map((each) => ({ ...each, timers: new Map<Backend, Timer>() }));
  /** Since when no backend has reached etcd; null if one does. */
  #outageSince: Millis | null = null;

  /** @param onExpiry called when a grace period has ended and set a flag in a backend's `health` */
  constructor(clock: Clock, onExpiry: () => void) {
    this.#clock = clock;
    this.#onExpiry = onExpiry;
  }

  /** Starts timers and clears flags to match the current health of all backends. */
  update(backends: ReadonlyMap<Backend, Member>, intervalMs: Millis): void {
    const now = this.#clock.now();
    const members = [...backends.values()];
    const outageMs = Math.min(now - (this.#outageSince ?? now), MAX_RECOVERY_MS);
    const graceMs = Math.max(MIN_GRACE_MS, GRACE_INTERVALS * intervalMs, outageMs);
    this.#outageSince = isOutage(members) ? (this.#outageSince ?? now) : null;
    for (const { flag, holds, timers } of this.#flags) {
      for (const backend of new Set([...timers.keys(), ...backends.keys()])) {
        const member = backends.get(backend);
        if (member === undefined || !holds(member, members)) {
          timers.get(backend)?.cancel();
          timers.delete(backend);
          if (backend.health[flag] === true) backend.health = { ...backend.health, [flag]: false };
        } else if (!timers.has(backend)) {
          const expire = (): void => {
            backend.health = { ...backend.health, [flag]: true };
            this.#onExpiry();
          };
          timers.set(backend, this.#clock.after(graceMs, expire));
        }
      }
    }
  }

  stop(): void {
    for (const { timers } of this.#flags) {
      for (const timer of timers.values()) timer.cancel();
      timers.clear();
    }
  }
}
