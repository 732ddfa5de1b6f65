/**
 * Reconciles a worker's frontends with its assignments, and reports on them: immediately when a
 * state changes, and at most twice a second for counters. Reports contain only changed frontends,
 * so a thousand idle ones cost nothing.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { kernelAnswers } from '../../base/tcp-probe.ts';
import { hasManyBackends } from '../../base/thresholds.ts';
import { isOwnAddress } from '../health/own-address.ts';
import { createProber } from '../health/probe.ts';
import { ProbeQueue } from '../health/probe-queue.ts';
import type { Contact, DesiredFrontend } from '../ports.ts';
import type { ListenerSockets } from '../tcp/sockets.ts';
import { Frontend, type FrontendDeps } from './frontend.ts';
import type { Assignment, EndIdle, Failed, FrontendReport, FrontendVerdicts } from './protocol.ts';
import type { FrontendProxy, ProxyEvents } from './proxy.ts';

export interface FrontendsDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  readonly readFile: (path: string) => Promise<string>;
  /** Called with the reports of the frontends that have changed. */
  readonly onReport: (frontends: readonly FrontendReport[]) => void;
  /** On the lead worker: the verdicts of changed frontends, sent before their report. */
  readonly onVerdicts: (verdicts: readonly FrontendVerdicts[]) => void;
  /** On the other workers: a failure to forward to the lead. */
  readonly onFailure: (failed: Failed) => void;
  readonly listenersOf: (frontend: DesiredFrontend) => ListenerSockets;
  readonly createProxy: (frontend: DesiredFrontend, events: ProxyEvents) => FrontendProxy;
}

/** Changes within this time are coalesced into one report. */
const CHANGE_REPORT_MS: Millis = 5;
const COUNT_REPORT_MS: Millis = 500;
/**
 * Limits the backends in one report, because the agent decodes a report in one turn of its event
 * loop. Further frontends wait for the next report.
 */
const REPORT_BACKENDS_MAX = 256;
const NEXT_REPORT_MS: Millis = 10;

export class Frontends {
  contact: Contact | undefined;
  readonly #deps: FrontendsDeps;
  readonly #frontends = new Map<string, Frontend>();
  /** Replaced or removed frontends that are still draining. */
  readonly #leaving = new Map<Frontend, Promise<void>>();
  #leads = false;
  #isLarge = false;
  readonly #probeQueue: ProbeQueue;
  /**
   * The frontends with a pending report: in `#counted` if their counters have changed, and in
   * `#changed` if anything else has.
   */
  readonly #counted = new Set<string>();
  readonly #changed = new Set<string>();
  /** The report that is due, and when. */
  #due: { readonly at: Millis; readonly timer: Timer } | null = null;
  #lastReportAt: Millis = Number.NEGATIVE_INFINITY;

  constructor(deps: FrontendsDeps) {
    this.#deps = deps;
    this.#probeQueue = new ProbeQueue(deps.clock);
  }

  /** Runs these frontends and no others; idempotent. */
  assign(assignments: readonly Assignment[], leads: boolean): void {
    this.#leads = leads;
    this.#isLarge = hasManyBackends(assignments.map(({ frontend }) => frontend));
    const names = new Set(assignments.map(({ frontend }) => frontend.name));
    for (const [name, running] of this.#frontends) {
      if (names.has(name)) continue;
      running.close();
      this.#frontends.delete(name);
    }
    for (const assignment of assignments) {
      const { frontend } = assignment;
      const running = this.#frontends.get(frontend.name);
      if (running === undefined) {
        const started = new Frontend(assignment, leads, this.#partsOf(frontend));
        this.#frontends.set(frontend.name, started);
        continue;
      }
      if (wayOf(running.desired) !== wayOf(frontend)) {
        // Established connections stay on the old proxy.
        const leaving = running.drain().then(() => void this.#leaving.delete(running));
        this.#leaving.set(running, leaving);
        this.#frontends.set(
          frontend.name,
          new Frontend(assignment, leads, this.#partsOf(frontend)),
        );
        continue;
      }
      const { address, port } = running.desired;
      // If the VIP or port has changed, replies can no longer reach the old clients.
      if (address !== frontend.address || port !== frontend.port) running.releaseClients(address);
      running.update(assignment, leads);
    }
  }

  /** Adopts the lead worker's verdicts. */
  learn(verdicts: readonly FrontendVerdicts[]): void {
    for (const { frontend, backends } of verdicts) this.#frontends.get(frontend)?.learn(backends);
  }

  /** This worker's health results, for the worker that takes over its health checks. */
  verdicts(): readonly FrontendVerdicts[] {
    return [...this.#frontends.values()].map((frontend) => frontend.verdicts());
  }

  /** Takes note that another worker has failed to connect a client to a backend. */
  hear({ frontend, backend, failure }: Failed): void {
    this.#frontends.get(frontend)?.hear(backend, failure);
  }

  /** Resets every client of `address`. */
  release(address: string): void {
    let clients = 0;
    for (const frontend of this.#all()) clients += frontend.releaseClients(address);
    if (clients > 0) this.#deps.log.info('lb.released', { vip: address, clients });
  }

  /** Resets a backend's idle clients, also on draining frontends; resolves with how many. */
  async endIdle({ frontend: name, backend, limit }: Omit<EndIdle, 'requestId'>): Promise<number> {
    let ended = 0;
    for (const frontend of this.#all()) {
      const connections = limit.connections - ended;
      if (frontend.desired.name !== name || connections === 0) continue;
      ended += await frontend.endIdle(backend, { ...limit, connections });
    }
    return ended;
  }

  /** Lets connections end by themselves for `graceMs`, then resets the rest. */
  async drain(graceMs: Millis): Promise<void> {
    const frontends = this.#all();
    const timer = this.#deps.clock.after(graceMs, () => {
      for (const frontend of frontends) frontend.close();
    });
    await Promise.all([
      ...[...this.#frontends.values()].map((frontend) => frontend.drain()),
      ...this.#leaving.values(),
    ]);
    timer.cancel();
    this.close();
  }

  /** Ends everything at once. */
  close(): void {
    for (const frontend of this.#all()) frontend.close();
    this.#frontends.clear();
    this.#due?.timer.cancel();
    this.#due = null;
  }

  #all(): Frontend[] {
    return [...this.#frontends.values(), ...this.#leaving.keys()];
  }

  #partsOf(frontend: DesiredFrontend): FrontendDeps {
    const { clock, random, log, readFile, listenersOf, createProxy } = this.#deps;
    const { name } = frontend;
    return {
      clock,
      random,
      log,
      isLarge: () => this.#isLarge,
      contact: () => this.contact,
      answers: (target, withinMs) => kernelAnswers(clock, target, withinMs),
      isOwnAddress,
      listeners: listenersOf(frontend),
      createProxy: (events) => createProxy(frontend, events),
      createProber: (check) => {
        const direct = createProber(check, { clock, readFile });
        // The control plane's checks never wait behind those of other frontends.
        if (name.startsWith('kube-apiserver') || frontend.port === 6443) return direct;
        const queued = this.#probeQueue.wrap(check, direct);
        return (...args) => (this.#isLarge ? queued : direct)(...args);
      },
      onChange: () => {
        this.#changed.add(name);
        this.#reportAt(clock.now() + CHANGE_REPORT_MS);
      },
      onCount: () => {
        this.#counted.add(name);
        this.#reportAt(this.#lastReportAt + COUNT_REPORT_MS);
      },
      onFailure: (backend, failure) =>
        this.#deps.onFailure({ kind: 'failed', frontend: name, backend, failure }),
    };
  }

  #reportAt(at: Millis): void {
    if (this.#due !== null) {
      if (this.#due.at <= at) return;
      this.#due.timer.cancel();
    }
    const { clock } = this.#deps;
    const timer = clock.after(Math.max(0, at - clock.now()), () => this.#report());
    this.#due = { at, timer };
  }

  #report(): void {
    this.#due = null;
    this.#lastReportAt = this.#deps.clock.now();
    const names: string[] = [];
    const changed: string[] = [];
    let backends = 0;
    for (const name of new Set([...this.#changed, ...this.#counted])) {
      if (backends >= REPORT_BACKENDS_MAX) {
        this.#reportAt(this.#lastReportAt + NEXT_REPORT_MS);
        break;
      }
      backends += this.#frontends.get(name)?.desired.backends.length ?? 0;
      names.push(name);
      if (this.#changed.delete(name)) changed.push(name);
      this.#counted.delete(name);
    }
    if (this.#leads) {
      const verdicts = changed.flatMap((name) => this.#frontends.get(name)?.verdicts() ?? []);
      if (verdicts.length > 0) this.#deps.onVerdicts(verdicts);
    }
    this.#deps.onReport(names.flatMap((name) => this.#frontends.get(name)?.report() ?? []));
  }
}

/**
 * A key made of the settings that a proxy cannot change while it has clients. If the key changes,
 * the frontend gets a new proxy.
 */
function wayOf({ protocol, address, dataPath, http }: DesiredFrontend): string {
  if (protocol === 'udp') return `udp ${address}`;
  return dataPath === 'http' ? `http ${JSON.stringify(http)}` : 'tcp';
}
