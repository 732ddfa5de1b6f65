/**
 * Keeps the connections of an unreachable backend unless another one is reachable. A firewall that
 * reloads drops every new connection for a while, but established ones work throughout. So do the
 * keep-alive connections of probes, which therefore do not show that a backend is reachable.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { ProbeResult } from './health.ts';
import type { ConnectionReuse } from './probe.ts';

/** After a shared outage, the backends return at different times. */
const RECOVERY_MS: Millis = 5_000;
const MAX_COMPARED = 3;

export class ResetVeto<Backend extends { readonly probedAt: Millis }> {
  readonly #clock: Clock;
  readonly #probeNow: (backend: Backend) => void;
  readonly #unreachableSince = new WeakMap<Backend, Millis>();
  /** When the latest new connection that got a response began. */
  #reachedAt: Millis = Number.NEGATIVE_INFINITY;
  /** Infinite while all backends are unreachable. */
  #recoveredAt: Millis = Number.NEGATIVE_INFINITY;

  /** @param probeNow probes a backend over a new connection */
  constructor(clock: Clock, probeNow: (backend: Backend) => void) {
    this.#clock = clock;
    this.#probeNow = probeNow;
  }

  /** Records the result of a probe of one of `all`. */
  observe(
    backend: Backend,
    result: ProbeResult,
    way: ConnectionReuse,
    all: Iterable<Backend>,
  ): void {
    const now = this.#clock.now();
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
}
