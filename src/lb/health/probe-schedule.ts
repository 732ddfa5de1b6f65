/**
 * Schedules the probes of a frontend's backends: periodically, and immediately after a client fails
 * to connect. Jitter makes probes slightly early, never late, so that hosts that started together
 * do not probe in step.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { Prng } from '../../base/prng.ts';
import { sameData } from '../../base/same-data.ts';
import type { HealthCheck } from '../ports.ts';
import type { Backend } from '../worker/backend.ts';
import type { LateAnswer, ProbeResult } from './health.ts';
import type { ConnectionReuse, Prober } from './probe.ts';

/** A lower bound on the configured interval, so that probes cannot become a busy loop. */
const MIN_INTERVAL_MS: Millis = 10;
/** However many clients fail, a backend is not probed more often than this. */
const PROBE_SPACING_MS: Millis = 100;
/** The fraction of the interval by which a probe may be early. */
const JITTER = 0.1;

export interface ProbeScheduleDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly createProber: (check: HealthCheck) => Prober;
  /** Whether a refused check of another port is followed by a connection to the backend's own. */
  readonly triesOwnPort: () => boolean;
  readonly onResult: (backend: Backend, result: ProbeResult, way: ConnectionReuse) => void;
  /**
   * Called when a probe has timed out, and its response has not arrived within a second, much
   * longer timeout either.
   */
  readonly onSilence: (backend: Backend) => void;
  readonly onLateSuccess: (backend: Backend) => void;
}

export class ProbeSchedule {
  readonly #deps: ProbeScheduleDeps;
  #check: HealthCheck;
  #prober: Prober;
  /** The most recently scheduled probe time. */
  #turn: Millis = Number.NEGATIVE_INFINITY;
  /** How many probes in a row have reported that the backend's own port is open. */
  readonly #ownPortProbes = new WeakMap<Backend, number>();

  constructor(check: HealthCheck, deps: ProbeScheduleDeps) {
    this.#deps = deps;
    this.#check = check;
    this.#prober = deps.createProber(check);
  }

  /** Switches to this health check; false if it is unchanged. */
  follow(check: HealthCheck): boolean {
    if (sameData(check, this.#check)) return false;
    this.#check = check;
    this.#prober = this.#deps.createProber(check);
    return true;
  }

  /** Probes as soon as the minimum spacing allows, and periodically from then on. */
  probeNow(backend: Backend): void {
    if (backend.probe !== null) return;
    if (this.#check.type !== 'none') {
      this.#probeAt(backend, backend.probedAt + PROBE_SPACING_MS, 'new connection');
      return;
    }
    // Health checks are disabled.
    backend.timer?.cancel();
    const result = { acceptsTcp: true, healthy: true, reason: 'not checked' };
    this.#deps.onResult(backend, result, 'new connection');
  }

  stop(backend: Backend): void {
    backend.timer?.cancel();
    backend.timer = null;
    backend.probe?.abort();
    backend.probe = null;
    backend.late?.giveUp();
  }

  #probeAt(backend: Backend, at: Millis, way: ConnectionReuse): void {
    const { clock } = this.#deps;
    backend.timer?.cancel();
    const delayMs = Math.max(0, at - clock.now());
    backend.timer = clock.after(delayMs, () => void this.#probe(backend, way));
  }

  async #probe(backend: Backend, way: ConnectionReuse): Promise<void> {
    const { clock, onResult } = this.#deps;
    backend.probedAt = clock.now();
    const probe = new AbortController();
    backend.probe = probe;
    let result = await this.#prober(backend, probe.signal, way);
    if (this.#mustTryOwnPort(backend, result) && !probe.signal.aborted) {
      result = { ...result, ownPortAccepts: await this.#ownPortAccepts(backend, probe.signal) };
    }
    if (probe.signal.aborted) {
      result.late?.giveUp();
      return;
    }
    backend.probe = null;
    const nextWay = result.healthy ? 'any connection' : 'new connection';
    this.#probeAt(backend, this.#turnAfter(backend.probedAt), nextWay);
    void result.lost?.then(() => {
      // The keep-alive connection has closed. Probe at once, unless probing has stopped or a probe
      // is already running.
      if (backend.timer !== null && backend.probe === null) this.probeNow(backend);
    });
    if (result.late !== undefined) this.#waitFor(backend, result.late);
    // The server has responded to this probe. So stop waiting for the response to an earlier one:
    // that request may just have been lost, and must not make the server count as hung.
    else if (result.acceptsTcp) backend.late?.giveUp();
    onResult(backend, result, way);
  }

  #mustTryOwnPort({ port }: Backend, { refused }: ProbeResult): boolean {
    const isOtherPort = (this.#check.port ?? port) !== port;
    return isOtherPort && refused === true && this.#deps.triesOwnPort();
  }

  /**
   * MySQL blocks a host after 100 connections without a handshake. So while the port stays open,
   * only the 1st, 2nd, 4th, 8th probe and so on connect to it.
   */
  async #ownPortAccepts(backend: Backend, signal: AbortSignal): Promise<boolean> {
    const before = backend.health.ownPortAccepts ? (this.#ownPortProbes.get(backend) ?? 0) : 0;
    this.#ownPortProbes.set(backend, before + 1);
    if (!Number.isInteger(Math.log2(before + 1))) return true;
    const prober = this.#deps.createProber({ ...this.#check, type: 'tcp', port: backend.port });
    return (await prober(backend, signal)).acceptsTcp;
  }

  /** Aligns the backends' probes where possible, so that the CPU wakes once for all of them. */
  #turnAfter(probedAt: Millis): Millis {
    const latest = probedAt + Math.max(MIN_INTERVAL_MS, this.#check.intervalMs);
    const earliest = latest - (latest - probedAt) * JITTER;
    if (this.#turn < earliest || this.#turn > latest) {
      this.#turn = latest - (latest - earliest) * this.#deps.random();
    }
    return this.#turn;
  }

  /** Awaits at most one late response per backend, to limit the load on a struggling server. */
  #waitFor(backend: Backend, late: LateAnswer): void {
    if (backend.late !== null) {
      late.giveUp();
      return;
    }
    backend.late = late;
    void late.came.then((came) => {
      backend.late = null;
      if (!came) this.#deps.onSilence(backend);
      else if (late.wasOk()) this.#deps.onLateSuccess(backend);
    });
  }
}
