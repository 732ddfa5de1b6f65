/**
 * One frontend inside a worker: its listener, its proxy, and the health of its backends. If a
 * kernel data path carries the frontend, the listener stays closed. Every change of health, spec or
 * draining goes through `#judge`, which recomputes each backend's state and eligibility, and
 * whether the listener is open.
 *
 * One worker, the lead worker, derives health from probes and from the connection failures of all
 * workers. It sends its results, the verdicts, to the other workers. If another worker fails to
 * connect to a backend, it marks that backend as suspect, and so tries it last, until the next
 * verdict arrives.
 */

import { defined } from '../../base/assert.ts';
import type { Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { hostPort } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { SUSPECT_MS } from '../../base/silence.ts';
import { REST_MS } from '../../base/slices.ts';
import { enforcedSources } from '../allowed-sources.ts';
import { withStandby } from '../health/backups.ts';
import { GracePeriods } from '../health/grace-periods.ts';
import {
  afterConnect,
  afterConnectFailure,
  afterLateSuccess,
  afterProbe,
  afterSilence,
  type ConnectFailure,
  type Health,
  type HealthState,
  hasVanished,
  healthStates,
  isMajorityBroken,
  type ProbeResult,
  type Thresholds,
  unlessSame,
} from '../health/health.ts';
import { needsOwnPorts, withLastResort } from '../health/last-resort.ts';
import type { ConnectionReuse } from '../health/probe.ts';
import { connectReason, type Prober } from '../health/probe.ts';
import { ProbeSchedule } from '../health/probe-schedule.ts';
import { ResetVeto, type ResetVetoDeps } from '../health/reset-veto.ts';
import type { DesiredBackend, DesiredFrontend, HealthCheck, IdleLimit } from '../ports.ts';
import { firstChoice } from '../preference.ts';
import { NO_COUNTS, type ProxyCounts } from '../tcp/messages.ts';
import type { ListenerSockets } from '../tcp/sockets.ts';
import { type Backend, memberOf, newBackend, sameEndpoint, verdictOf, viewOf } from './backend.ts';
import { Listener } from './listener.ts';
import type { Assignment, BackendVerdict, FrontendReport, FrontendVerdicts } from './protocol.ts';
import type { FrontendProxy, ProxyEvents } from './proxy.ts';

export interface FrontendDeps extends ResetVetoDeps {
  readonly random: Prng;
  readonly log: Logger;
  readonly listeners: ListenerSockets;
  readonly createProxy: (events: ProxyEvents) => FrontendProxy;
  readonly createProber: (check: HealthCheck) => Prober;
  /**
   * Whether the spec has many backends. If so, `#judge` runs once for several changes of health
   * that arrive together, instead of once for each.
   */
  readonly isLarge?: () => boolean;
  readonly isOwnAddress?: (address: string) => boolean;
  /** A state, a reason or the port changed. */
  readonly onChange: () => void;
  /** Only counters changed. */
  readonly onCount: () => void;
  /** Reports a failed backend connection to the lead worker. */
  readonly onFailure: (backend: string, failure: ConnectFailure) => void;
}

/** Wait before the listener is tried again after it could not be opened. */
const REOPEN_MS: Millis = 500;
/**
 * Without health checks, no probe can clear a backend's `suspect` flag, so it is cleared after this
 * time.
 */
const PENALTY_MS: Millis = 5_000;
/**
 * A backend that has rebooted counts as gone for this long. Its next probe can follow at once, and
 * the agent and the other workers, which reset its connections too, would miss so short a verdict.
 */
const REPORT_REBOOT_MS: Millis = 2_000;
/** How long a backend is still probed after it has left a UDP frontend. */
export const CHECK_REMOVED_MS: Millis = 600_000;

/**
 * How long the listener stays open after a kernel path has taken over. Clients that were already
 * steered to the proxy may still be queued, or may retransmit part of their handshake (RFC 6298:
 * after 1 s, and again after 2 s). UDP flows come here until their conntrack entries are deleted.
 */
export const ACCEPT_GRACE_MS: Millis = 4_000;

export class Frontend {
  readonly #deps: FrontendDeps;
  readonly #listener: Listener;
  readonly #proxy: FrontendProxy;
  readonly #log: Logger;
  readonly #probes: ProbeSchedule;
  readonly #gracePeriods: GracePeriods<Backend>;
  readonly #resetVeto: ResetVeto<Backend>;
  #desired: DesiredFrontend;
  #carries: boolean;
  #preferred: readonly string[];
  #leads: boolean;
  #backends = new Map<string, Backend>();
  /** By backend name, the endpoint of the first server that had it. */
  readonly #firstServers = new Map<string, string>();
  #counts: ProxyCounts = NO_COUNTS;
  readonly #emptied: (() => void)[] = [];
  #listenerError: string | null = null;
  #reopen: Timer | null = null;
  /** Runs while the listener is open only for {@link ACCEPT_GRACE_MS}. */
  #acceptGrace: Timer | null = null;
  #deferredJudge: Timer | null = null;
  #closed = false;

  constructor(assignment: Assignment, leads: boolean, deps: FrontendDeps) {
    const { frontend: desired, carries, preferredPort, preferred } = assignment;
    this.#deps = deps;
    this.#desired = desired;
    this.#leads = leads;
    this.#carries = carries && this.#shares(desired);
    this.#preferred = preferred;
    this.#probes = new ProbeSchedule(desired.healthCheck, {
      clock: deps.clock,
      random: deps.random,
      createProber: deps.createProber,
      triesOwnPort: () => needsOwnPorts(this.#desired, this.#backends.values()),
      onResult: (backend, result, way) => this.#probed(backend, result, way),
      onLateSuccess: (backend) => this.#passedLate(backend),
      onSilence: (backend) => {
        if (isMajorityBroken([...this.#backends.values()].map(memberOf))) return;
        this.#know(backend, afterSilence(backend.health));
      },
    });
    this.#gracePeriods = new GracePeriods(deps.clock, () => this.#judge());
    this.#resetVeto = new ResetVeto(deps, (backend) => this.#probeNow(backend));
    this.#log = deps.log.child({ frontend: desired.name });
    this.#proxy = deps.createProxy({
      failed: (id, failure) => {
        const backend = [...this.#backends.values()].find((each) => each.id === id);
        this.#failed(backend, failure);
      },
      counted: (counts) => this.#counted(counts),
    });
    this.#proxy.plan({ scheduler: desired.scheduler, backends: [] });
    this.#listener = new Listener({
      preferredPort,
      mayMove: leads,
      sockets: deps.listeners,
      proxy: this.#proxy,
      onError: (error) => this.#listenerFailed(error),
    });
    // Bind a port before any backend is up, so that the redirect can be installed early.
    if (this.#carries) this.#listener.claim();
    this.#reconcile();
  }

  get desired(): DesiredFrontend {
    return this.#desired;
  }

  /**
   * Applies an assignment; idempotent. Health, connections and the port that all workers share are
   * kept.
   */
  update(assignment: Assignment, leads: boolean): void {
    const { frontend: desired, carries, preferredPort, preferred } = assignment;
    const takesOver = leads && !this.#leads;
    this.#desired = desired;
    this.#leads = leads;
    this.#carries = carries && this.#shares(desired);
    this.#preferred = preferred;
    this.#listener.follow(leads ? 0 : preferredPort, leads);
    if (this.#carries) this.#listener.claim();
    const restartProbes = this.#probes.follow(desired.healthCheck) || takesOver;
    if (restartProbes || !leads)
      for (const each of this.#backends.values()) this.#probes.stop(each);
    this.#reconcile();
    if (restartProbes) for (const backend of this.#backends.values()) this.#probeNow(backend);
  }

  /**
   * Adopts the lead worker's verdicts. A worker that has just become the lead uses those of its
   * predecessor until it has its own.
   */
  learn(verdicts: readonly BackendVerdict[]): void {
    const since = new Map<Backend, number>();
    for (const verdict of verdicts) {
      const backend = this.#backends.get(verdict.name);
      if (backend === undefined || !sameEndpoint(backend, verdict)) continue;
      if (this.#leads && backend.health.verdict !== 'unknown') continue;
      this.#know(backend, verdict.health);
      backend.sinceWallMs = verdict.sinceWallMs;
      since.set(backend, verdict.sinceWallMs);
    }
    if (this.#deferredJudge === null) return;
    this.#judge();
    for (const [backend, wallMs] of since) backend.sinceWallMs = wallMs;
  }

  /** Takes note that another worker has failed to connect a client to this backend. */
  hear(backend: string, failure: ConnectFailure): void {
    if (this.#leads) this.#failed(this.#backends.get(backend), failure);
  }

  report(): FrontendReport {
    if (this.#deferredJudge !== null) this.#judge();
    const backends = [...this.#backends.values()].map(viewOf);
    return {
      name: this.#desired.name,
      port: this.#listener.port,
      serving: this.#listener.isOpen && this.#carries,
      error: this.#listenerError,
      clients: this.#counts.clients,
      counters: this.#counts.counters,
      backends,
    };
  }

  verdicts(): FrontendVerdicts {
    return {
      frontend: this.#desired.name,
      backends: [...this.#backends.values()].map(verdictOf),
    };
  }

  /** Resets the clients of `address`, if it is this frontend's; returns how many there were. */
  releaseClients(address: string): number {
    if (address !== this.#desired.address) return 0;
    this.#proxy.resetClients();
    return this.#counts.clients;
  }

  endIdle(backend: string, limit: IdleLimit): Promise<number> {
    return this.#proxy.endIdle(this.#backends.get(backend)?.id ?? backend, limit);
  }

  /** No new client, no more probes; resolves when the last client has gone. */
  drain(): Promise<void> {
    this.#closed = true;
    this.#deferredJudge?.cancel();
    this.#gracePeriods.stop();
    this.#reopen?.cancel();
    this.#acceptGrace?.cancel();
    this.#listener.close();
    for (const backend of this.#backends.values()) this.#probes.stop(backend);
    return new Promise((resolve) => {
      this.#emptied.push(resolve);
      this.#proxy.leave();
    });
  }

  /** Ends everything at once; clients are reset. */
  close(): void {
    void this.drain();
    this.#proxy.resetClients();
  }

  /**
   * Whether this worker serves clients of the frontend. All workers serve TCP, but only the lead
   * worker serves UDP. If several shared a UDP port, the kernel would redistribute the clients
   * whenever one of them came or went, and a client's datagrams would then reach another backend.
   */
  #shares({ protocol }: DesiredFrontend): boolean {
    return protocol === 'tcp' || this.#leads;
  }

  #reconcile(): void {
    const backends = new Map<string, Backend>();
    const fresh: Backend[] = [];
    // The records whose name is gone, or is now that of another server.
    const unnamed = new Set(this.#backends.values());
    for (const desired of this.#desired.backends) {
      const known = this.#backends.get(desired.name);
      if (known !== undefined && sameEndpoint(known, desired)) unnamed.delete(known);
    }
    for (const desired of this.#desired.backends) {
      let backend = this.#backends.get(desired.name);
      if (backend === undefined || !sameEndpoint(backend, desired)) {
        backend = [...unnamed].find((each) => sameEndpoint(each, desired));
      }
      if (backend === undefined) {
        backend = newBackend(desired, this.#deps.clock.wallNow(), this.#idOf(desired));
        fresh.push(backend);
      }
      unnamed.delete(backend);
      backends.set(desired.name, Object.assign(backend, { desired, name: desired.name }));
      backend.checkedUntil = null;
    }
    for (const backend of unnamed) {
      const isKept = this.#keepChecking(backend) && !backends.has(backend.name);
      if (isKept) backends.set(backend.name, backend);
      else this.#probes.stop(backend);
    }
    this.#backends = backends;
    // Probe the new backends before `#judge` runs. If health checks are off, a probe passes at
    // once, so `#judge` finds usable backends and does not close the listener.
    for (const backend of fresh) this.#probeNow(backend);
    this.#judge();
  }

  /** The proxy may still have clients on an earlier server of this name, so a later one differs. */
  #idOf({ name, address, port }: DesiredBackend): string {
    const endpoint = hostPort(address, port);
    const first = this.#firstServers.get(name) ?? endpoint;
    this.#firstServers.set(name, first);
    return first === endpoint ? name : `${name} ${endpoint}`;
  }

  /**
   * Keeps a backend that has left a UDP frontend as a draining one, and returns whether it does.
   * The backend's flows stay with it for as long as their clients send. If its server then stops,
   * only a failed health check can end them, so that they reach another backend.
   */
  #keepChecking(backend: Backend): boolean {
    const { protocol, healthCheck } = this.#desired;
    if (!this.#leads || protocol !== 'udp' || healthCheck.type === 'none') return false;
    const now = this.#deps.clock.now();
    backend.checkedUntil ??= now + CHECK_REMOVED_MS;
    // Its former name may now be that of another server.
    backend.name = `${backend.id} (removed)`;
    backend.desired = { ...backend.desired, draining: true };
    return now < backend.checkedUntil;
  }

  /** Recomputes everything that depends on the backends' health. */
  #judge(): void {
    this.#deferredJudge?.cancel();
    this.#deferredJudge = null;
    const all = [...this.#backends.values()];
    if (this.#leads && !this.#closed) {
      const members = new Map(all.map((backend) => [backend, memberOf(backend)]));
      this.#gracePeriods.update(members, this.#desired.healthCheck.intervalMs);
    } else this.#gracePeriods.stop();
    const { address, port, proxyProtocol: version, allBackups = false } = this.#desired;
    const states = withLastResort(all, healthStates(all.map(memberOf)), this.#desired);
    const judged = withStandby(all, states, allBackups);
    for (const [index, backend] of all.entries()) {
      this.#setHealthState(backend, defined(judged[index], 'the standing of a backend'));
    }
    const usable = all.filter((backend) => backend.healthState.usable);
    // All usable backends stay in the plan, as a fallback if a preferred one refuses a connection.
    const trusted = usable.filter((backend) => backend.healthState.preferred);
    const first = new Set(firstChoice(trusted, this.#preferred));
    this.#proxy.plan({
      scheduler: this.#desired.scheduler,
      ...enforcedSources(this.#desired),
      ...(version !== undefined && { header: { version, address, port } }),
      backends: usable.map((backend) => ({
        name: backend.id,
        hashKey: backend.name,
        address: backend.address,
        port: backend.port,
        weight: backend.desired.weight,
        preferred: first.has(backend),
      })),
    });
    this.#moveListener(usable.length > 0);
    this.#deps.onChange();
  }

  #setHealthState(backend: Backend, healthState: HealthState): void {
    const from = backend.healthState.state;
    backend.healthState = healthState;
    if (healthState.state === from) return;
    backend.sinceWallMs = this.#deps.clock.wallNow();
    // Only the lead worker logs, because the others get their verdicts from it.
    if (!this.#leads) return;
    const { name } = backend;
    this.#log.info('lb.backend', {
      backend: name,
      from,
      to: healthState.state,
      reason: healthState.reason,
    });
  }

  #moveListener(usable: boolean): void {
    if (this.#closed) return;
    if (!this.#carries && usable && this.#listener.isOpen) {
      this.#acceptGrace ??= this.#deps.clock.after(ACCEPT_GRACE_MS, () => this.#listener.shut());
      return;
    }
    this.#acceptGrace?.cancel();
    this.#acceptGrace = null;
    if (!this.#carries) this.#listener.shut();
    else if (!usable) {
      const isNews = this.#listener.isOpen && this.#leads;
      if (isNews) this.#log.warn('lb.refusing', { reason: 'no backend accepts TCP' });
      this.#listener.shut();
    } else if (!this.#listener.isOpen) this.#openListener();
  }

  #openListener(): void {
    this.#listener.open();
    if (!this.#listener.isOpen) return;
    this.#listenerError = null;
    if (this.#leads) this.#log.info('lb.serving', { localPort: this.#listener.port });
  }

  #listenerFailed(error: unknown): void {
    this.#listenerError = describeError(error);
    this.#log.warn('lb.cannot-listen', { reason: this.#listenerError });
    this.#reopen?.cancel();
    this.#reopen = this.#deps.clock.after(REOPEN_MS, () => this.#judge());
    this.#deps.onChange();
  }

  #counted(counts: ProxyCounts): void {
    const before = this.#counts;
    this.#counts = counts;
    for (const backend of [...this.#backends.values()]) {
      const { open = 0, total = 0 } = counts.backends.get(backend.id) ?? {};
      const known = before.backends.get(backend.id)?.total ?? 0;
      const served = total < known ? total : total - known;
      backend.connections = open;
      backend.totalConnections += served;
      // A new TCP connection proves that the backend is reachable. A UDP datagram that was sent
      // proves nothing.
      const isProof = served > 0 && this.#desired.protocol === 'tcp';
      if (isProof) this.#know(backend, afterConnect(backend.health));
    }
    this.#deps.onCount();
    if (counts.clients > 0) return;
    for (const resolve of this.#emptied.splice(0)) resolve();
  }

  #probed(backend: Backend, result: ProbeResult, way: ConnectionReuse): void {
    const before = backend.health;
    const wasSuspect = before.silent === true && this.#resetVeto.isGraceOver(backend, SUSPECT_MS);
    this.#resetVeto.observe(backend, result, way, this.#backends.values());
    // A host that was only paused returns with its server running, so this one has rebooted.
    const now = this.#deps.clock.now();
    if (wasSuspect && result.refused === true) backend.rebootedAt = now;
    const hasRebooted = result.refused === true && now < backend.rebootedAt + REPORT_REBOOT_MS;
    const health = afterProbe(before, result, this.#thresholds());
    const hadVanished = hasVanished(before, this.#desired.protocol);
    const isMissing = health.gone && (hadVanished || !this.#resetVeto.covers(backend));
    const silent = isMissing && !health.acceptsTcp && !health.refuses;
    const gone = isMissing && (hadVanished || !silent || this.#resetVeto.isGraceOver(backend));
    const presence = hasRebooted ? { gone: true, refuses: false } : { gone, silent };
    this.#know(backend, unlessSame(before, { ...health, ...presence }));
    if (backend.checkedUntil !== null && !this.#keepChecking(backend)) this.#reconcile();
  }

  #passedLate(backend: Backend): void {
    const isOnThisHost = this.#deps.isOwnAddress?.(backend.address) === true;
    this.#know(backend, afterLateSuccess(backend.health, isOnThisHost));
  }

  #failed(backend: Backend | undefined, failure: ConnectFailure): void {
    if (backend === undefined || failure.kind === 'local') return;
    if (!this.#leads) {
      // Mark it as suspect now, and leave the verdict to the lead worker.
      this.#know(backend, { ...backend.health, suspect: true });
      this.#deps.onFailure(backend.name, failure);
      return;
    }
    const reported = { ...failure, reason: connectReason(failure.reason) };
    this.#know(backend, afterConnectFailure(backend.health, reported, this.#thresholds()));
    // Verify the failure now, instead of waiting for the next periodic probe.
    if (this.#desired.healthCheck.type !== 'none') this.#probeNow(backend);
    else this.#clearPenaltyLater(backend);
  }

  #clearPenaltyLater(backend: Backend): void {
    backend.timer?.cancel();
    backend.timer = this.#deps.clock.after(PENALTY_MS, () =>
      this.#know(backend, afterConnect(backend.health)),
    );
  }

  #know(backend: Backend, health: Health): void {
    if (health === backend.health) return;
    const { protocol } = this.#desired;
    const isLost = hasVanished(health, protocol) && !hasVanished(backend.health, protocol);
    backend.health = health;
    // The backend may have left the spec while a connection to it was pending.
    if (this.#backends.get(backend.name) !== backend) return;
    if (isLost || this.#closed || this.#deps.isLarge?.() !== true) this.#judge();
    else this.#deferredJudge ??= this.#deps.clock.after(REST_MS, () => this.#judge());
    if (isLost) this.#proxy.resetBackend(backend.id);
  }

  #probeNow(backend: Backend): void {
    if (!this.#leads || this.#closed || this.#backends.get(backend.name) !== backend) return;
    this.#probes.probeNow(backend);
  }

  #thresholds(): Thresholds {
    const { type, rise, fall } = this.#desired.healthCheck;
    // Unchecked backends are never marked down, because nothing would mark them up again.
    return type === 'none' ? { rise: 1, fall: Number.POSITIVE_INFINITY } : { rise, fall };
  }
}
