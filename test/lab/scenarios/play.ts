/** Plays one scenario and judges it. It ends at the first finding. */

import { globSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { askStatus } from '../harness/agent-view.ts';
import { lasting, monotonicMs } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { createLab } from '../harness/lab.ts';
import { treeCpuSeconds } from '../harness/processes.ts';
import { countExcuses, type Excused } from './exceptions/all.ts';
import { hasNoCandidate } from './exceptions/context.ts';
import {
  alarmOf,
  currentState,
  emptyHistory,
  type History,
  type Period,
  type Sample,
  sampleOf,
} from './history.ts';
import { Holders } from './holders.ts';
import { IdleConnections } from './idle.ts';
import { isDecided } from './idle-rule.ts';
import { runIngress } from './ingress.ts';
import type { Kubernetes } from './kubernetes.ts';
import { undecidedOutages } from './outage-rule.ts';
import { recordCalls } from './partner.ts';
import { SETTLED_MS } from './reply-rule.ts';
import {
  allServed,
  findings,
  unexcused,
  unrecovered,
  type Violation,
  violationsIn,
} from './rules.ts';
import {
  clientsOf,
  type Fault,
  isFault,
  type Operation,
  places,
  type Scenario,
  type Step,
} from './scenario.ts';
import { Site } from './site.ts';
import { type Action, Refusal, Steps } from './steps.ts';
import { timeline } from './timeline.ts';
import { ATTEMPT_TIMEOUT_MS, Traffic, type TrafficOptions } from './traffic.ts';

const TICK_MS = 125;
/** A longer gap between ticks is a stall of the machine, which the clock leaves out. */
const MAX_TICK_MS = 250;
const STATUS_EVERY_MS = 1_000;
/** Long enough for the members to notice it, with the lab's timing. */
const MIN_FAULT_MS = 7_000;
/** Clients that still fail this long after the quorum was lost will not be served without it. */
const MAX_ADOPTION_MS = 11_000;
/** Long enough for a client to fail for 10 s, and for its last attempt to time out. */
const MAX_FAULT_MS = 12_000 + ATTEMPT_TIMEOUT_MS;

export interface Job {
  readonly scenario: Scenario;
  /** The launchers of the build under test, and of the one that an upgrade starts from. */
  readonly program: string;
  readonly olderProgram: string;
}

export interface Result {
  readonly findings: readonly Violation[];
  readonly excused: Readonly<Excused>;
  /** Why the scenario could not be played to its end. */
  readonly error: string | null;
  readonly seconds: number;
  readonly cpuSeconds: number;
  readonly timeline: string;
  /** By a name like `n1-agent`; only after a failure. */
  readonly logs: Readonly<Record<string, string>>;
}

export async function play(kubernetes: Kubernetes, job: Job): Promise<Result> {
  const { network, configuration, steps } = job.scenario;
  const [startedAt, cpuBefore] = [monotonicMs(), treeCpuSeconds(process.pid)];
  const upgrades = steps.some(({ kind }) => kind === 'upgrade');
  const program = upgrades ? job.olderProgram : job.program;
  const needsDisks = steps.some(({ kind }) => kind === 'full-disk' || kind === 'read-only-disk');
  await using lab = await createLab({
    hosts: configuration.hosts.length,
    ipv6: true,
    program,
    ...(needsDisks && { disks: 'ext4' }),
  });
  const history = emptyHistory({ ...configuration, network, drained: [], deadPods: [] });
  if (upgrades) history.judgedFrom = Infinity;
  const excused: Excused = {};
  let error: string | null = null;
  try {
    await new Player(await Site.on(lab, kubernetes, job.scenario), history, job, excused).run();
  } catch (cause) {
    if (!(cause instanceof RuleBroken)) error = String(cause);
  }
  countExcuses(excused, violationsIn(history), history);
  const found = firstOfEachKind(findings(history));
  const hasFailed = error !== null || found.length > 0;
  return {
    findings: found,
    excused,
    error,
    seconds: (monotonicMs() - startedAt) / 1_000,
    cpuSeconds: treeCpuSeconds(process.pid) - cpuBefore,
    timeline: timeline(history, found),
    logs: Object.fromEntries(hasFailed ? lab.hosts.flatMap(logsOf) : []),
  };
}

function logsOf({ name, directory }: Host): [string, string][] {
  return globSync('{agent,kube-proxy}.log', { cwd: directory }).map((file) => [
    `${name}-${basename(file, '.log')}`,
    readFileSync(join(directory, file), 'utf8'),
  ]);
}

/** One for each rule and VIP. */
function firstOfEachKind(violations: readonly Violation[]): Violation[] {
  const sorted = violations.toSorted((a, b) => a.at - b.at);
  const groups = Map.groupBy(sorted, ({ rule, client, vip }) => `${rule} ${client?.vip ?? vip}`);
  return [...groups.values()].flatMap((group) => group.slice(0, 1));
}

class RuleBroken extends Error {}

class Player {
  readonly #site: Site;
  readonly #history: History;
  readonly #scenario: Scenario;
  readonly #excused: Excused;
  readonly #traffic: Traffic;
  /** By when they send: at the end of a fault, or after the recovery from it. */
  readonly #idle: Readonly<Record<'during' | 'after', IdleConnections>>;
  readonly #steps: Steps;
  /** When each agent was last polled; infinite while its reply is outstanding. */
  readonly #polledAt = new Map<Host, number>();
  /** Heals the active faults. */
  #heals: (() => Promise<void>)[] = [];
  #checkedAt = 0;
  #flushedAt = 0;

  constructor(site: Site, history: History, { scenario, program }: Job, excused: Excused) {
    this.#site = site;
    this.#history = history;
    this.#scenario = scenario;
    this.#excused = excused;
    const options: TrafficOptions = {
      clients: clientsOf(scenario.configuration),
      namespaceOf: (place) => site.namespaceOf(place),
      largeReplies: scenario.network === 'small-path-mtu',
      isUnready: (server) => site.isUnready(server),
    };
    this.#traffic = new Traffic(history, options);
    this.#idle = {
      during: new IdleConnections(history, options),
      after: new IdleConnections(history, options),
    };
    this.#steps = new Steps(site, history, this.#traffic, program);
  }

  async run(): Promise<void> {
    using cleanup = new DisposableStack();
    cleanup.defer(() => this.#site.killPods());
    await this.#site.start();
    cleanup.defer(() => this.#traffic.abandon(places));
    for (const idle of Object.values(this.#idle)) cleanup.use(idle);
    cleanup.use(recordCalls(`${this.#site.namespaceOf('router')}`, this.#history));
    cleanup.use(runIngress(this.#history, () => this.#site.namespaceOf('pod')));
    const { lab } = this.#site;
    const vips = clientsOf(this.#scenario.configuration).map(({ vip }) => vip);
    const holders = cleanup.use(new Holders(lab, await lab.observationPost(), this.#history, vips));
    cleanup.use(this.#startClock(holders));
    this.#history.periods.push({ step: null, hosts: [], from: 0, to: 0 });
    await this.#recover();
    for (const step of this.#scenario.steps) {
      await (isFault(step) ? this.#inject(step) : this.#operate(step));
      if (!isFault(step) || !step.overlaps) await this.#heal();
    }
    await this.#heal();
  }

  #startClock(holders: Holders): NodeJS.Timeout {
    let last = monotonicMs();
    return setInterval(() => {
      const elapsedMs = monotonicMs() - last;
      last += elapsedMs;
      this.#history.now += Math.min(elapsedMs, MAX_TICK_MS);
      this.#traffic.tick();
      holders.tick();
      for (const host of this.#site.lab.hosts) void this.#poll(host);
    }, TICK_MS);
  }

  async #poll(host: Host): Promise<void> {
    const history = this.#history;
    const startedAt = history.now;
    if (!host.agentRuns || startedAt - (this.#polledAt.get(host) ?? -Infinity) < STATUS_EVERY_MS)
      return;
    this.#polledAt.set(host, Infinity);
    const status = await askStatus(host).catch(() => null);
    if (status !== null) history.samples.push(sampleOf(host.name, history.now, status));
    this.#polledAt.set(host, startedAt - TICK_MS / 2);
    await this.#verifyAlarm();
  }

  /**
   * A VIP without a holder can still serve the clients that have the last one's MAC cached. While
   * an alarm looks false, clients therefore resolve the VIPs again, as new ones would.
   */
  async #verifyAlarm(): Promise<void> {
    const history = this.#history;
    const { now } = history;
    if (now - this.#flushedAt < STATUS_EVERY_MS || !this.#recent.some(alarmOf)) return;
    if (!allServed(history, { since: now - 1_500, at: now - 2 * TICK_MS })) return;
    this.#flushedAt = now;
    await this.#site.flushNeighbors();
  }

  get #recent(): readonly Sample[] {
    const { now, samples } = this.#history;
    return samples.filter(({ at }) => at > now - 1.5 * STATUS_EVERY_MS);
  }

  /** Throws at a finding. Rule 4 bounds the waits for recovery. */
  async #until(isReached: () => boolean): Promise<void> {
    for (;;) {
      const isDone = isReached();
      if (isDone || this.#history.now - this.#checkedAt >= STATUS_EVERY_MS) {
        this.#checkedAt = this.#history.now;
        if (findings(this.#history).length > 0) throw new RuleBroken();
      }
      if (isDone) return;
      await lasting(2 * TICK_MS);
    }
  }

  /**
   * Waits until exceptions excuse all that is still wrong. The history then shows no violation,
   * because the wait has ended before its time limit, so the exceptions are counted here.
   */
  async #untilExcused(stillWrong: () => readonly Violation[]): Promise<void> {
    await this.#until(() => unexcused(this.#history, stillWrong()).length === 0);
    countExcuses(this.#excused, stillWrong(), this.#history);
  }

  /** Null if it concerns a host that a fault is affecting. */
  #begin(step: Step, { hosts }: Action): Period | null {
    const { now, periods } = this.#history;
    const isSecondFault = isFault(step) && step.host === 'same-host';
    const isBusy = !isSecondFault && hosts.some((host) => this.#steps.faulty.includes(host));
    const skipped = { to: now, refusal: 'a fault is active there' };
    const period: Period = { step, hosts, from: now, to: null, ...(isBusy && skipped) };
    periods.push(period);
    return isBusy ? null : period;
  }

  async #operate(operation: Operation): Promise<void> {
    const history = this.#history;
    for (const action of this.#steps.actionsOf(operation)) {
      const period = this.#begin(operation, action);
      if (period === null) continue;
      await action.run().catch((error: unknown) => {
        if (!(error instanceof Refusal)) throw error;
        period.refusal = error.message;
      });
      period.to = history.now;
      await (this.#heals.length > 0 ? this.#observe(period.to, 0) : this.#recover());
    }
    if (operation.kind === 'upgrade') history.judgedFrom = history.now;
  }

  async #inject(fault: Fault): Promise<void> {
    const injection = this.#steps.injectionOf(fault);
    const period = this.#begin(fault, injection);
    if (period === null) return;
    try {
      await injection.run();
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      period.refusal = error.message;
      period.to = this.#history.now;
      return this.#observe(period.from, 0);
    }
    this.#heals.push(async () => {
      await injection.heal();
      period.to = this.#history.now;
    });
    if (!fault.overlaps) await this.#observe(period.from, MIN_FAULT_MS);
    else await this.#until(() => this.#history.now - period.from >= MIN_FAULT_MS / 2);
  }

  /** Waits for as long as a rule could still be broken by what began at `since`. */
  #observe(since: number, minMs: number): Promise<void> {
    const history = this.#history;
    return this.#until(() => {
      const { now } = history;
      const recent = this.#recent;
      const isServed = allServed(history, { since: now - 3_000, at: now - 1_000 });
      const couldBreakRule = isServed
        ? recent.some(alarmOf)
        : recent.some(({ leader }) => leader !== null);
      const leastMs = isServed ? Math.max(minMs, 4_000) : MAX_ADOPTION_MS;
      return now - since >= (couldBreakRule ? MAX_FAULT_MS : leastMs);
    });
  }

  async #heal(): Promise<void> {
    const history = this.#history;
    const heals = this.#heals.splice(0);
    if (heals.length === 0) return;
    await this.#untilExcused(() => undecidedOutages(history));
    await this.#wake(this.#idle.during);
    for (const heal of heals) await heal();
    // Busy connections are deep in TCP's backoff. The ingress keeps its own, for rule 9.
    this.#traffic.closeConnections();
    await this.#recover();
    const judgedAt = history.now + SETTLED_MS + STATUS_EVERY_MS;
    await this.#until(() => history.now > judgedAt);
    await this.#wake(this.#idle.after);
    this.#idle.after.open();
    await this.#until(() => !this.#idle.after.isOpening);
  }

  #wake(idle: IdleConnections): Promise<void> {
    idle.wake();
    return this.#until(() => this.#history.wakes.every((it) => isDecided(it, this.#history)));
  }

  /** Waits for rule 4, checks the long-lived connections, and opens more. */
  async #recover(): Promise<void> {
    const history = this.#history;
    const since = history.now;
    const state = currentState(history);
    // Such a Service stays down, so the wait for recovery would end before rule 1 applies.
    if (state.services.some((it) => hasNoCandidate(it, state))) await this.#observe(since, 0);
    await this.#untilExcused(() => unrecovered(history, since));
    const recoveredAt = history.now;
    await this.#until(() => {
      this.#traffic.breakOverdue(since, recoveredAt);
      return this.#traffic.isConfirmed(since);
    });
    this.#traffic.openConnections();
    const idle = Object.values(this.#idle);
    for (const each of idle) each.open();
    await this.#until(() => ![this.#traffic, ...idle].some(({ isOpening }) => isOpening));
  }
}
