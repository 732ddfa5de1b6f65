/**
 * The pool of worker processes. The kernel spreads new connections over them (SO_REUSEPORT). One is
 * the lead worker: it chooses the ports and runs the health checks. It sends its results, the
 * verdicts, to the others, so that backends are probed only once and the next lead starts with
 * current results.
 *
 * There are several workers because 10,000 connections exceed some hosts' descriptor limit per
 * process. The workers do not share their connection counts, which would arrive too late to be of
 * use. So with `least-connections`, each worker balances only its own clients, and the backends'
 * totals can differ by one connection per worker.
 *
 * A worker that dies loses only its own connections. If it was the lead, another takes over
 * immediately.
 *
 * If kernel paths carry all traffic, only a lightweight health-check worker runs.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { atOnce, PacedJob, type Work } from '../../base/slices.ts';
import { hasManyBackends } from '../../base/thresholds.ts';
import type { ChildHost } from '../../process/child.ts';
import { Requests } from '../../process/requests.ts';
import type { Contact, IdleLimit } from '../ports.ts';
import { mergedReport } from '../report.ts';
import { Tally } from '../tally.ts';
import { WorkerLink } from './link.ts';
import type {
  Assignment,
  FromWorker,
  FrontendReport,
  FrontendVerdicts,
  ToWorker,
} from './protocol.ts';

export interface WorkerPoolDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  readonly host: ChildHost;
  /** Hosts the health-check worker while nothing is proxied; null uses a regular worker. */
  readonly resting: ChildHost | null;
  /** How many processes share the clients. */
  readonly count: number;
  /** The first worker has started, and has no configuration yet. */
  readonly onStart: () => void;
  /** All reported frontends, merged across the workers. */
  readonly onReport: (frontends: readonly FrontendReport[]) => void;
  /** All workers and their connections are lost. Replacements will start. */
  readonly onLoss: (reason: string) => void;
}

/** After this long without proxied frontends, the pool shrinks to one worker. */
const IDLE_MS: Millis = 30_000;

/** A slot in the pool, which outlives worker restarts. */
interface Slot {
  readonly link: WorkerLink;
  alive: boolean;
  /** The current worker's latest report of each frontend. */
  readonly reports: Map<string, FrontendReport>;
}

/** How long to wait for a worker's reply, which never comes if the worker hangs or has died. */
const REPLY_LIMIT_MS: Millis = 1_000;

export class WorkerPool {
  readonly #deps: WorkerPoolDeps;
  /** The slots of the workers that can carry clients. */
  readonly #slots: readonly Slot[];
  readonly #resting: Slot | null;
  /** The counts of exited workers, kept while any other is running. */
  readonly #tally = new Tally();
  readonly #verdicts = new Map<string, FrontendVerdicts>();
  #assignments: readonly Assignment[] = [];
  /** The port of each frontend, as chosen by the lead worker. */
  readonly #ports = new Map<string, number>();
  #leader: Slot | null = null;
  /**
   * The worker that is about to become the lead. It takes over when it delivers its first results.
   */
  #successor: Slot | null = null;
  /** Runs while no frontend needs a proxy. */
  #idle: Timer | null = null;
  readonly #requests = new Requests<number>();
  #lastLoss: string | null = null;
  #isLarge = false;
  #contact: Contact | null = null;
  readonly #unbriefed = new Set<Slot>();
  readonly #pacedReport: PacedJob;
  readonly #pacedBriefing: PacedJob;

  constructor(deps: WorkerPoolDeps) {
    this.#deps = deps;
    this.#slots = Array.from({ length: deps.count }, () => this.#newSlot(deps.host));
    this.#resting = deps.resting === null ? null : this.#newSlot(deps.resting);
    this.#pacedReport = new PacedJob(deps.clock, () => this.#merge());
    this.#pacedBriefing = new PacedJob(deps.clock, () => this.#briefWaiting());
  }

  /** Why no proxy process is running, or null. Health checks may continue without one. */
  get failure(): string | null {
    return this.#slots.some(({ reports }) => reports.size > 0) ? null : this.#lastLoss;
  }

  /** Workers that were started to replace one that was lost. */
  get restarts(): number {
    return this.#all().reduce((sum, { link }) => sum + link.restarts, 0);
  }

  /**
   * Spawns the first worker; false where that has been done already. The others follow when there
   * are clients to share.
   */
  start(): boolean {
    if (this.#leader !== null) return false;
    return (this.#resting ?? this.#slots[0])?.link.start() ?? false;
  }

  /**
   * Sends the message to every running worker. If none is running, the message is dropped; the
   * caller sends its configuration again when `onStart` is called.
   */
  send(message: Exclude<ToWorker, { kind: 'assign' }>): void {
    for (const { link } of this.#all()) link.send(message);
  }

  /** Tells the running workers, and each that starts later. */
  setContact(contact: Contact): void {
    this.#contact = contact;
    this.send({ kind: 'contact', ...contact });
  }

  /** Runs exactly these assignments. */
  assign(assignments: readonly Assignment[]): void {
    this.#assignments = assignments;
    this.#isLarge = hasManyBackends(assignments.map(({ frontend }) => frontend));
    if (!this.#isLarge) this.#pacedReport.cancel();
    const names = new Set(assignments.map(({ frontend }) => frontend.name));
    const forgotten = [this.#verdicts, this.#ports, ...this.#all().map(({ reports }) => reports)];
    for (const map of forgotten) {
      for (const name of map.keys()) if (!names.has(name)) map.delete(name);
    }
    this.#tally.keepOnly(assignments.map(({ frontend }) => frontend));
    for (const { frontend, preferredPort } of assignments) {
      if (!this.#ports.has(frontend.name)) this.#ports.set(frontend.name, preferredPort);
    }
    for (const slot of this.#all()) this.#brief(slot);
    if (!assignments.some(({ carries }) => carries)) {
      this.#idle ??= this.#deps.clock.after(IDLE_MS, () => this.#rest());
      return;
    }
    this.#idle?.cancel();
    this.#idle = null;
    if (this.#successor !== null && this.#successor === this.#resting) this.#letGo(this.#successor);
    // A proxy is needed again, so the health-check worker must hand the lead to a proxy worker. If
    // a proxy worker is still running, because its last clients have kept it from exiting, that
    // worker becomes the next lead.
    const able = this.#slots.find(({ alive }) => alive);
    if (able !== undefined && this.#leader === this.#resting && this.#successor === null) {
      this.#successor = able;
      this.#brief(able);
    }
    for (const { link } of this.#slots) link.start();
  }

  /** Ends idle connections that workers carry to a backend; resolves with how many. */
  async endIdle(frontend: string, backend: string, limit: IdleLimit): Promise<number> {
    let ended = 0;
    for (const { alive, link } of this.#all()) {
      const connections = limit.connections - ended;
      if (!alive || connections === 0) continue;
      const what = { frontend, backend, limit: { ...limit, connections } };
      let timer: Timer | undefined;
      ended += await this.#requests.request((requestId) => {
        timer = this.#deps.clock.after(REPLY_LIMIT_MS, () => this.#requests.settle(requestId, 0));
        link.send({ kind: 'end-idle', requestId, ...what });
      });
      timer?.cancel();
    }
    return ended;
  }

  /** Lets the workers drain for `graceMs` and resolves when all are gone; no others follow. */
  async stop(graceMs: Millis): Promise<void> {
    this.#idle?.cancel();
    this.#pacedReport.cancel();
    this.#pacedBriefing.cancel();
    await Promise.all(this.#all().map(({ link }) => link.stop(graceMs)));
  }

  #all(): readonly Slot[] {
    return this.#resting === null ? this.#slots : [...this.#slots, this.#resting];
  }

  /** Shrinks to one worker. The others exit when their last client disconnects. */
  #rest(): void {
    this.#idle = null;
    if (this.#resting !== null && this.#leader !== this.#resting) {
      // Start the health-check worker first. This method is called again once that worker is the
      // lead.
      this.#resting.link.start();
      return;
    }
    let isServing = false;
    for (const slot of this.#slots) {
      if (slot === this.#leader) continue;
      if ([...slot.reports.values()].some(({ clients }) => clients > 0)) isServing = true;
      else this.#letGo(slot);
    }
    if (isServing) this.#idle = this.#deps.clock.after(IDLE_MS, () => this.#rest());
  }

  #letGo(slot: Slot): void {
    if (this.#successor === slot) this.#successor = null;
    slot.alive = false;
    this.#tally.fold(slot.reports.values());
    slot.reports.clear();
    slot.link.rest();
  }

  #newSlot(workers: ChildHost): Slot {
    const { clock, random, log } = this.#deps;
    const link = new WorkerLink({
      clock,
      random,
      log,
      host: workers,
      onStart: () => this.#started(slot),
      onMessage: (message) => this.#heard(slot, message),
      onLoss: (reason) => this.#lost(slot, reason),
    });
    const slot: Slot = { link, alive: false, reports: new Map() };
    return slot;
  }

  #started(slot: Slot): void {
    slot.alive = true;
    if (this.#contact !== null) slot.link.send({ kind: 'contact', ...this.#contact });
    if (this.#leader === null) {
      this.#leader = slot;
      this.#deps.onStart();
      return;
    }
    // If a proxy worker starts while the health-check worker leads, or the reverse, the new worker
    // is to take over the lead.
    const takesOver = (slot === this.#resting) !== (this.#leader === this.#resting);
    if (takesOver) this.#successor ??= slot;
    this.#brief(slot);
  }

  /** Promotes the next lead worker, which has delivered its first results. */
  #succeed(successor: Slot): void {
    const former = this.#leader;
    this.#successor = null;
    this.#leader = successor;
    if (former === null) return;
    if (former === this.#resting) this.#letGo(former);
    else {
      this.#brief(former);
      this.#rest();
    }
  }

  /**
   * Sends a worker its frontends, with their backends' health. A worker other than the lead gets
   * only the frontends for which the lead has chosen a port.
   */
  #brief(slot: Slot): void {
    this.#unbriefed.add(slot);
    if (this.#isLarge) this.#pacedBriefing.request();
    else atOnce(this.#briefWaiting());
  }

  *#briefWaiting(): Work {
    for (const slot of [...this.#unbriefed]) {
      this.#unbriefed.delete(slot);
      yield* this.#briefing(slot);
      yield;
    }
  }

  *#briefing(slot: Slot): Work {
    if (!slot.alive) return;
    const isSuccessor = slot === this.#successor;
    const leads = isSuccessor || slot === this.#leader;
    const all = this.#assignments.map((assignment) => ({
      ...assignment,
      carries: assignment.carries && slot !== this.#resting,
      preferredPort: this.#ports.get(assignment.frontend.name) ?? 0,
    }));
    const assignments = leads ? all : all.filter(({ preferredPort }) => preferredPort > 0);
    slot.link.send({ kind: 'assign', leads, assignments });
    if ((leads && !isSuccessor) || this.#verdicts.size === 0) return;
    if (!this.#isLarge)
      return slot.link.send({ kind: 'verdicts', verdicts: [...this.#verdicts.values()] });
    for (const each of this.#verdicts.values()) {
      slot.link.send({ kind: 'verdicts', verdicts: [each] });
      yield;
    }
  }

  #heard(slot: Slot, message: FromWorker): void {
    const hasFound = message.kind === 'report' || message.kind === 'verdicts';
    if (hasFound && slot === this.#successor) this.#succeed(slot);
    switch (message.kind) {
      case 'report':
        if (slot !== this.#resting) this.#lastLoss = null;
        for (const report of message.frontends) slot.reports.set(report.name, report);
        if (slot === this.#leader) this.#followPorts(message.frontends);
        this.#notify();
        return;
      case 'verdicts':
        if (slot === this.#leader) this.#passOn(slot, message.verdicts);
        return;
      case 'failed':
        if (slot !== this.#leader) this.#leader?.link.send(message);
        return;
      case 'ended':
        this.#requests.settle(message.requestId, message.connections);
        return;
      default:
        return;
    }
  }

  #followPorts(reports: readonly FrontendReport[]): void {
    let changed = false;
    for (const { name, port } of reports) {
      if (port === 0 || !this.#ports.has(name) || this.#ports.get(name) === port) continue;
      this.#ports.set(name, port);
      changed = true;
    }
    if (!changed) return;
    for (const slot of this.#all()) if (slot !== this.#leader) this.#brief(slot);
  }

  #passOn(from: Slot, verdicts: readonly FrontendVerdicts[]): void {
    const known = verdicts.filter(({ frontend }) => this.#ports.has(frontend));
    for (const verdict of known) this.#verdicts.set(verdict.frontend, verdict);
    for (const { link } of this.#all()) {
      if (link !== from.link) link.send({ kind: 'verdicts', verdicts: known });
    }
  }

  #lost(slot: Slot, reason: string): void {
    slot.alive = false;
    if (slot !== this.#resting) this.#lastLoss = reason;
    if (this.#successor === slot) this.#successor = null;
    const successor = this.#all().find(({ alive }) => alive) ?? null;
    if (successor === null) {
      // No worker is left, so the pool's counts restart from zero. Nothing is lost by that: the
      // pool's last report included all counts so far, and on `onLoss` the controller adds them to
      // its totals.
      this.#leader = null;
      this.#pacedReport.cancel();
      this.#forgetCounts();
      this.#deps.onLoss(reason);
      return;
    }
    this.#tally.fold(slot.reports.values());
    slot.reports.clear();
    if (slot === this.#leader) {
      this.#leader = successor;
      this.#brief(successor);
    }
    this.#notify();
  }

  #forgetCounts(): void {
    this.#tally.keepOnly([]);
    for (const { reports } of this.#all()) reports.clear();
  }

  #notify(): void {
    if (this.#isLarge) this.#pacedReport.request();
    else atOnce(this.#merge());
  }

  *#merge(): Work {
    const first = this.#leader === null ? [] : [this.#leader];
    const slots = [...first, ...this.#all().filter((slot) => slot !== this.#leader)];
    const merged: FrontendReport[] = [];
    for (const { frontend } of this.#assignments) {
      const reports = slots.flatMap(({ reports: all }) => all.get(frontend.name) ?? []);
      const report = mergedReport(reports);
      if (report !== null) merged.push(this.#withFormer(report));
      yield;
    }
    this.#deps.onReport(merged);
  }

  #withFormer(report: FrontendReport): FrontendReport {
    if (!this.#tally.has(report.name)) return report;
    return {
      ...report,
      counters: this.#tally.counters(report.name, report),
      backends: report.backends.map((backend) => ({
        ...backend,
        totalConnections: this.#tally.connections(
          report.name,
          backend.name,
          backend.totalConnections,
        ),
      })),
    };
  }
}

/**
 * The number of worker processes: one per CPU, up to four. There are at least two, because some
 * hosts limit a process to 20,000 descriptors, and a connection needs two.
 */
export function workerCount(processors: number): number {
  return Math.min(4, Math.max(2, processors));
}
