/**
 * Holds back the reset of an unreachable backend's connections in three cases, in which they may
 * still work:
 *
 * - The backend has been silent only briefly.
 * - No other backend is reachable either. That happens when a firewall reloads: it drops all new
 *   connections for a while, but established ones work throughout. This includes the keep-alive
 *   connections of probes, so only a new connection counts as proof that a backend is reachable.
 * - The backend's host is a member that answers heartbeats, which use an established connection
 *   too, but no new connection to its agent. That happens when only that host's firewall reloads.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { Silence } from '../../base/silence.ts';
import type { TcpTarget } from '../../base/tcp-probe.ts';
import type { Contact } from '../ports.ts';
import type { ProbeResult } from './health.ts';
import type { ConnectionReuse } from './probe.ts';

/**
 * After all backends were unreachable, they return at different times. So no connections are reset
 * for this long after the first backend has returned.
 */
const RECOVERY_MS: Millis = 5_000;
/** A firewall that blocks all new connections for longer than this is not just reloading. */
const RELOAD_MS: Millis = 30_000;
/**
 * The timeout of a connection to a member's agent. It is too short for a second SYN, so an answer
 * shows that the firewall was already open when the backend's next probe began.
 */
const AGENT_TIMEOUT_MS: Millis = 500;
const MAX_COMPARED = 3;

export interface ResetVetoDeps {
  readonly clock: Clock;
  readonly contact?: () => Contact | undefined;
  /** Whether a host's kernel responds to a new connection. */
  readonly answers?: (target: TcpTarget, withinMs: Millis) => Promise<boolean>;
}

export class ResetVeto<Backend extends { readonly probedAt: Millis; readonly address: string }> {
  readonly #deps: ResetVetoDeps;
  readonly #probeNow: (backend: Backend) => void;
  readonly #silences = new WeakMap<Backend, Silence>();
  /** The silences during which the agent on the backend's host has answered a new connection. */
  readonly #ofBackendOnly = new WeakSet<Silence>();
  readonly #unreachableSince = new WeakMap<Backend, Millis>();
  /** When the latest new connection that got a response began. */
  #reachedAt: Millis = Number.NEGATIVE_INFINITY;
  /** When the wait of `RECOVERY_MS` ends. Infinite while all backends are unreachable. */
  #recoveredAt: Millis = Number.NEGATIVE_INFINITY;

  /** @param probeNow probes a backend over a new connection */
  constructor(deps: ResetVetoDeps, probeNow: (backend: Backend) => void) {
    this.#deps = deps;
    this.#probeNow = probeNow;
  }

  /** Records the result of a probe of `backend`. `all` are all the backends of its frontend. */
  observe(
    backend: Backend,
    result: ProbeResult,
    way: ConnectionReuse,
    all: Iterable<Backend>,
  ): void {
    const now = this.#deps.clock.now();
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
    return this.#reachedAt < since || this.#deps.clock.now() < this.#recoveredAt;
  }

  isGraceOver(backend: Backend, graceMs?: Millis): boolean {
    const silence = this.#silences.get(backend);
    return silence?.isGone(graceMs) === true && !this.#mayBeReload(backend, silence);
  }

  #mayBeReload({ address }: Backend, silence: Silence): boolean {
    if (this.#ofBackendOnly.has(silence) || silence.hasLasted(RELOAD_MS)) return false;
    return this.#deps.contact?.()?.heard.includes(address) === true;
  }

  #timeSilence(backend: Backend, result: ProbeResult, way: ConnectionReuse): void {
    // An unanswered request on a keep-alive connection counts as silence too. Such a probe makes no
    // TCP handshake that could fail, so the missing response is the first sign of a dead host.
    const isUnanswered = way === 'any connection' && result.late !== undefined;
    if ((result.acceptsTcp && !isUnanswered) || result.refused === true) {
      this.#silences.delete(backend);
      return;
    }
    const contact = this.#deps.contact?.();
    const silence = this.#silences.get(backend) ?? new Silence();
    silence.miss(backend.probedAt, contact?.isCutOff === true);
    this.#silences.set(backend, silence);
    if (contact === undefined || !this.#mayBeReload(backend, silence)) return;
    const agent = { address: backend.address, port: contact.agentPort };
    void this.#deps.answers?.(agent, AGENT_TIMEOUT_MS).then((isOpen) => {
      if (isOpen) this.#ofBackendOnly.add(silence);
    });
  }
}
