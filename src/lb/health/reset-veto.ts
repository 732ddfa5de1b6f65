/**
 * Holds back the reset of an unreachable backend's connections in three cases, in which they may
 * still work:
 *
 * - The backend has been silent only briefly.
 * - No other backend is reachable either. That happens when a firewall reloads: it drops all new
 *   connections for a while, but established ones work throughout. This includes the keep-alive
 *   connections of probes, so only a new connection counts as proof that a backend is reachable.
 * - Raft's heartbeats, which use an established connection too, still reach the backend's host.
 *   That happens when only that host's firewall reloads.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { Silence } from '../../base/silence.ts';
import type { Contact } from '../ports.ts';
import type { ProbeResult } from './health.ts';
import type { ConnectionReuse } from './probe.ts';

/**
 * After all backends were unreachable, they return at different times. So no connections are reset
 * for this long after the first backend has returned.
 */
const RECOVERY_MS: Millis = 5_000;
/**
 * How long heartbeats hold back the reset. A firewall that blocks the backend's port for longer is
 * not just reloading, and may block the established connections too.
 */
const RELOAD_MS: Millis = 30_000;
const MAX_COMPARED = 3;

export class ResetVeto<Backend extends { readonly probedAt: Millis; readonly address: string }> {
  readonly #clock: Clock;
  readonly #probeNow: (backend: Backend) => void;
  readonly #contact: () => Contact | undefined;
  readonly #silences = new WeakMap<Backend, Silence>();
  /** The silent backends that have also left a probe on an established connection unanswered. */
  readonly #stalled = new WeakSet<Backend>();
  readonly #unreachableSince = new WeakMap<Backend, Millis>();
  /** When the latest new connection that got a response began. */
  #reachedAt: Millis = Number.NEGATIVE_INFINITY;
  /** When the wait of `RECOVERY_MS` ends. Infinite while all backends are unreachable. */
  #recoveredAt: Millis = Number.NEGATIVE_INFINITY;

  /** @param probeNow probes a backend over a new connection */
  constructor(
    clock: Clock,
    probeNow: (backend: Backend) => void,
    contact: () => Contact | undefined,
  ) {
    this.#contact = contact;
    this.#clock = clock;
    this.#probeNow = probeNow;
  }

  /** Records the result of a probe of `backend`. `all` are all the backends of its frontend. */
  observe(
    backend: Backend,
    result: ProbeResult,
    way: ConnectionReuse,
    all: Iterable<Backend>,
  ): void {
    const now = this.#clock.now();
    this.#timeSilence(backend, result, way);
    if (result.acceptsTcp || result.refused === true) {
      this.#unreachableSince.delete(backend);
      if (way === 'new connection') this.#reachedAt = Math.max(this.#reachedAt, backend.probedAt);
      this.#recoveredAt = Math.min(this.#recoveredAt, now + RECOVERY_MS);
      return;
    }
    const since = this.#unreachableSince.get(backend) ?? now;
    this.#unreachableSince.set(backend, since);
    if (this.#reachedAt >= since) return;
    const others = [...all].filter((each) => !this.#unreachableSince.has(each));
    if (others.length === 0) this.#recoveredAt = Number.POSITIVE_INFINITY;
    for (const other of others.slice(0, MAX_COMPARED)) this.#probeNow(other);
  }

  covers(backend: Backend): boolean {
    const since = this.#unreachableSince.get(backend);
    if (since === undefined) return false;
    return this.#reachedAt < since || this.#clock.now() < this.#recoveredAt;
  }

  isGraceOver(backend: Backend): boolean {
    const silence = this.#silences.get(backend);
    const mayReload =
      this.#contact()?.heard.includes(backend.address) && !this.#stalled.has(backend);
    return silence?.isGone() === true && (!mayReload || silence.hasLasted(RELOAD_MS));
  }

  #timeSilence(backend: Backend, result: ProbeResult, way: ConnectionReuse): void {
    // An unanswered request on a keep-alive connection counts as silence too. Such a probe makes no
    // TCP handshake that could fail, so the missing response is the first sign of a dead host.
    const isUnanswered = way === 'any connection' && result.late !== undefined;
    if ((result.acceptsTcp && !isUnanswered) || result.refused === true) {
      this.#silences.delete(backend);
      this.#stalled.delete(backend);
      return;
    }
    if (isUnanswered) this.#stalled.add(backend);
    const silence = this.#silences.get(backend) ?? new Silence();
    silence.miss(backend.probedAt, this.#contact()?.isCutOff === true);
    this.#silences.set(backend, silence);
  }
}
