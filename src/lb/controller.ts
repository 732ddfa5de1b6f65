/**
 * The agent's side of balancing: turns what is desired into work for the worker process and
 * redirects for the kernel, and says what became of it. It carries no traffic itself, and no state
 * that matters: a worker that dies is told everything again, and finds its port free.
 */

import type { Clock, Millis } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { Prng } from '../base/prng.ts';
import { sameData } from '../base/same-data.ts';
import { sameMembers } from '../base/sets.ts';
import { atOnce, mapping, type Work } from '../base/slices.ts';
import {
  asksToRelay,
  endpoint,
  isKernel,
  isUserspace,
  mayRelay,
  type ResolvedDataPath,
  resolveDataPath,
} from './data-path.ts';
import { hasVanished } from './health/health.ts';
import { Resets } from './health/resets.ts';
import { candidateOf, pathsToTest } from './kernel/candidates.ts';
import { type KernelParts, KernelPaths } from './kernel/paths.ts';
import { planOf, planOfAll } from './kernel/plans.ts';
import { awaitedIn, RelayPlanner } from './kernel/relay-planner.ts';
import { isLarge, PacedJob } from './pacing.ts';
import type {
  AbsentHosts,
  BackendView,
  DesiredBackend,
  DesiredFrontend,
  Forwarder,
  ForwardPlan,
  FrontendView,
  IdleLimit,
  LbCounters,
  LbDesired,
  Redirect,
  Steering,
  WorkerHost,
} from './ports.ts';
import { favouredBy, type HomeAddresses, preferring } from './preference.ts';
import { Reconciler } from './reconciler.ts';
import { Tally } from './tally.ts';
import { frontendView, isServing } from './view.ts';
import { WorkerPool } from './worker/pool.ts';
import type { FrontendReport } from './worker/protocol.ts';

export interface LbControllerParts {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  readonly workers: WorkerHost;
  /** Where a worker probes while the kernel carries everything. */
  readonly healthCheckWorker: WorkerHost | null;
  /** How many worker processes share the clients. */
  readonly workerCount: number;
  readonly steering: Steering;
  readonly kernel: KernelParts;
  /** The addresses of this host now. */
  readonly localAddresses: () => HomeAddresses;
}

export class LbController {
  readonly #clock: Clock;
  readonly #link: WorkerPool;
  readonly #steering: Reconciler<Redirect>;
  readonly #kernel: KernelPaths;
  readonly #formerlyRelayed: ReadonlySet<string>;
  readonly #localAddresses: () => HomeAddresses;
  readonly #tally = new Tally();
  readonly #listeners = new Set<() => void>();
  /** The local port of each frontend, kept while it is desired: the next worker takes it over. */
  readonly #ports = new Map<string, number>();
  /** The VIPs that were desired at some time. */
  readonly #known = new Set<string>();
  #desired: LbDesired = { frontends: [] };
  readonly #pacedJob: PacedJob;
  /** The first frontend that uses each endpoint; null until needed. */
  #firstUsers: Map<string, DesiredFrontend> | null = null;
  /** Of those frontends, since the last change. */
  readonly #views = new Map<DesiredFrontend, FrontendView>();
  #byPort: ReadonlyMap<number, readonly DesiredFrontend[]> = new Map();
  #byAddress: ReadonlyMap<string, readonly DesiredFrontend[]> = new Map();
  /** This host's own addresses, as long as somebody prefers what is at home. */
  #home: HomeAddresses = new Set();
  /** The path in force of each desired frontend. */
  #paths: ReadonlyMap<string, ResolvedDataPath> = new Map();
  /** The frontends whose redirect stands. */
  #steered: ReadonlySet<string> = new Set();
  /**
   * Who may be chosen in the kernel for each frontend, whomever it prefers: it outlives the worker
   * that judged.
   */
  readonly #plans = new Map<string, ForwardPlan>();
  /** Backends whose established connections were ended, as `frontend backend`. */
  readonly #gone = new Set<string>();
  /** What the workers were told last. */
  #assigned: { readonly desired: LbDesired | null; readonly carried: string } = {
    desired: null,
    carried: '',
  };
  #reports: ReadonlyMap<string, FrontendReport> = new Map();
  /** Why there are no reports, and since when. */
  #absence: string;
  #absentSinceWallMs: number;
  readonly #relay: RelayPlanner;
  readonly #resets: Resets;
  #started = false;
  /** Before, what a former agent's kernel paths do is not wrong. */
  #isTold = false;

  constructor(parts: LbControllerParts) {
    this.#clock = parts.clock;
    this.#pacedJob = new PacedJob(parts.clock, () => this.#reconcile());
    this.#formerlyRelayed = parts.kernel.formerlyRelayed ?? new Set();
    this.#localAddresses = parts.localAddresses;
    this.#absence = 'the proxy worker is starting';
    this.#absentSinceWallMs = parts.clock.wallNow();
    const { clock, random, log } = parts;
    this.#resets = new Resets({
      clock,
      log,
      reset: async (frontend, backend, connections) => {
        await this.recount();
        return this.endIdle(frontend, backend, { connections, silentMs: 0 });
      },
    });
    this.#steering = new Reconciler({
      clock,
      random,
      log,
      events: { failed: 'lb.not-steered', again: 'lb.steered' },
      declare: (redirects) => this.#declare(parts.steering, redirects),
      clear: () => parts.steering.clear(),
      onChange: () => this.#changed(),
    });
    this.#kernel = new KernelPaths({
      ...parts.kernel,
      clock,
      random,
      log,
      onChange: () => this.#arrange(),
      onCount: () => this.#changed(),
      onLed: (frontend, backend, led) => this.#tally.led(frontend, backend, led),
    });
    this.#relay = new RelayPlanner(clock, this.#kernel, () => this.#membersChanged());
    this.#link = new WorkerPool({
      clock,
      random,
      log,
      host: parts.workers,
      resting: parts.healthCheckWorker,
      count: parts.workerCount,
      onStart: () => atOnce(this.#assign(true)),
      onReport: (frontends) => this.#reported(frontends),
      onLoss: (reason) => this.#lost(reason),
    });
  }

  /** Begins to act on what is desired; redirects that a former agent left behind go. */
  start(): void {
    this.#started = true;
    this.#home = this.#lookHome();
    this.#arrange();
  }

  /** What is desired from now on; idempotent. Before {@link start} it is only remembered. */
  set(desired: LbDesired): void {
    this.#isTold = true;
    // Unchanged frontends keep their identity, and with it what is cached about them.
    const before = new Map(this.#desired.frontends.map((each) => [each.name, each]));
    const frontends = desired.frontends.map((each) => {
      const known = before.get(each.name);
      return known !== undefined && sameData(known, each) ? known : each;
    });
    const current = this.#desired.frontends;
    if (frontends.length === current.length && frontends.every((it, at) => it === current[at]))
      return;
    this.#desired = { frontends };
    this.#firstUsers = null;
    this.#pacedJob.cancel();
    this.#byPort = Map.groupBy(frontends, ({ port }) => port);
    this.#byAddress = Map.groupBy(frontends, ({ address }) => address);
    const names = new Set(desired.frontends.map(({ name }) => name));
    for (const known of [this.#ports, this.#plans]) {
      for (const name of known.keys()) if (!names.has(name)) known.delete(name);
    }
    this.#relay.keepOnly(names);
    this.#tally.keepOnly(desired.frontends);
    if (!this.#started) {
      atOnce(this.#forgetFormer());
      this.#changed();
      return;
    }
    this.#home = this.#lookHome();
    this.#arrange();
  }

  /** What the kernel tracks of a VIP that is new here is of a process that was killed with it. */
  *#forgetFormer(): Work {
    for (const { address } of this.#desired.frontends) {
      if (this.#known.has(address)) continue;
      this.#known.add(address);
      // Whether members relay may not be known yet; those of this host's server go on all the same.
      const mayGoOn = this.#formerlyRelayed.has(address) ? asksToRelay : undefined;
      this.#kernel.release(address, this.#relayedPorts(address, mayGoOn));
      yield;
    }
  }

  /** Every desired frontend as it is on this host now. */
  view(only: (frontend: DesiredFrontend) => boolean = () => true): FrontendView[] {
    return this.#desired.frontends.filter(only).map((frontend) => this.#viewOf(frontend));
  }

  /** Whether the data path of every frontend is installed. */
  isReady(): boolean {
    return this.#desired.frontends.every(({ name }) => {
      if (this.#paths.get(name)?.dataPath === 'none') return true;
      const report = this.#reports.get(name);
      if (report === undefined || this.#isPending(name)) return false;
      return this.#kernel.standing(name) !== null || this.#isProxied(name);
    });
  }

  #isProxied(name: string): boolean {
    return this.#steered.has(name) && this.#reports.get(name)?.serving === true;
  }

  /** A backend could serve, but no data path takes clients to one yet. */
  #isPending(name: string): boolean {
    if (this.#kernel.serves(name) || this.#isProxied(name)) return false;
    return this.#reports.get(name)?.backends.some(isServing) === true;
  }

  /** Like {@link view}, but describes each frontend only when it is reached. */
  *views(): Generator<FrontendView> {
    for (const frontend of this.#desired.frontends) yield this.#viewOf(frontend);
  }

  /** A server as the first frontend that uses it sees it. */
  backendAt(address: string, port: number): BackendView | undefined {
    this.#firstUsers ??= firstUsers(
      this.#desired.frontends.filter(({ name }) => this.#pathOf(name) !== 'none'),
    );
    const frontend = this.#firstUsers.get(endpoint(address, port));
    if (frontend === undefined) return undefined;
    const view = this.#views.get(frontend) ?? this.#viewOf(frontend);
    this.#views.set(frontend, view);
    return view.backends.find((each) => each.port === port && each.address === address);
  }

  counters(): LbCounters {
    const frontends = this.#desired.frontends.map(({ name, backends }) => {
      const report = this.#reports.get(name);
      const clients = (report?.clients ?? 0) + this.#forwarded(name, backends);
      return { name, clients, ...this.#tally.counters(name, report) };
    });
    return {
      workerRestarts: this.#link.restarts,
      steeringFailures: this.#steering.failures + this.#kernel.failures,
      frontends,
    };
  }

  /**
   * Calls `listener` after each change of {@link view}, at most a few times a second when only
   * counters change; returns how to stop that.
   */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Resets the clients of a VIP that this host has lost, so that they reconnect to its new holder
   * within their next packet instead of waiting for a timeout. Harmless when there are none.
   */
  releaseClients(address: string): void {
    this.#link.send({ kind: 'release', address });
    this.#kernel.release(address, this.#relayedPorts(address));
  }

  /**
   * Connections to these live on members, of whom this host is one: who forgot them here would
   * have its server answer in its own name.
   */
  #relayedPorts(
    address: string,
    isRelayed = (frontend: DesiredFrontend): boolean => mayRelay(frontend, this.#kernel),
  ): ReadonlySet<number> {
    const relayed = this.#byAddress.get(address)?.filter(isRelayed) ?? [];
    return new Set(relayed.map(({ port }) => port));
  }

  /** Lets clients of a VIP that has come here begin anew, whatever they sent here before. */
  receiveClients(address: string): void {
    this.#kernel.receive(address);
  }

  /** Brings the connections in the {@link view} up to date. */
  recount(): Promise<void> {
    return this.#kernel.recount();
  }

  /** Ends idle connections to a backend, whatever carries them; resolves with how many. */
  async endIdle(frontend: string, backend: string, limit: IdleLimit): Promise<number> {
    const desired = this.#desired.frontends.find(({ name }) => name === frontend);
    const target = desired?.backends.find(({ name }) => name === backend);
    if (desired === undefined || target === undefined) return 0;
    const ended = await this.#kernel.endIdle(desired, target, limit);
    const connections = limit.connections - ended;
    return ended + (await this.#link.endIdle(frontend, backend, { ...limit, connections }));
  }

  /** Nothing has been heard of these hosts for a moment, long before a probe can tell. */
  setAbsent(hosts: AbsentHosts): void {
    this.#relay.absent = hosts;
    this.#membersChanged();
  }

  #membersChanged(): void {
    if (isLarge(this.#desired.frontends)) this.#arrange();
    else if (this.#started) atOnce(this.#forward());
  }

  /** Rules or routes of this host have changed: what is ours may be gone, or of no use. */
  hostChanged(): void {
    if (!this.#started) return;
    this.#kernel.look();
    const home = this.#lookHome();
    if (sameMembers(home, this.#home)) return;
    this.#home = home;
    this.#arrange();
  }

  /** Asks the kernel, so not for each report. Addresses that are VIPs are at home nowhere. */
  #lookHome(): HomeAddresses {
    const { frontends } = this.#desired;
    if (!frontends.some(({ prefer }) => prefer === 'local')) return new Set();
    const vips = new Set(frontends.map(({ address }) => address));
    return new Set([...this.#localAddresses()].filter((address) => !vips.has(address)));
  }

  /**
   * No new client from now on; resolves when the last connection has ended, or was reset after
   * `graceMs`, and no redirect of ours is left. Rejects when a redirect could not be removed.
   */
  async stop(graceMs: Millis): Promise<void> {
    this.#started = false;
    this.#pacedJob.cancel();
    this.#relay.stop();
    this.#resets.follow([]);
    await this.#link.stop(graceMs);
    await this.#steering.stop();
    await this.#kernel.stop();
  }

  /**
   * Draws every conclusion from what is desired and known. A frontend changes its path without a
   * gap: the new one stands before the old one goes.
   */
  #arrange(): void {
    if (!this.#started) return;
    if (isLarge(this.#desired.frontends)) this.#pacedJob.request();
    else atOnce(this.#reconcile());
  }

  /** Self-tests come first, because the proxy waits for their results. */
  *#reconcile(): Work {
    yield* this.#forgetFormer();
    const paths = yield* mapping(
      this.#desired.frontends,
      (each) => [each.name, resolveDataPath(each, this.#kernel)] as const,
    );
    this.#paths = new Map(paths);
    this.#firstUsers = null;
    yield* this.#try();
    yield* this.#directWorkers();
    yield* this.#forward();
    yield;
    this.#changed();
  }

  *#directWorkers(): Work {
    const { frontends } = this.#desired;
    const isAnyBalanced = frontends.some(({ name }) => this.#pathOf(name) !== 'none');
    // A worker that starts now asks by itself.
    if (!isAnyBalanced || !this.#link.start()) yield* this.#assign();
    yield;
    this.#steer();
  }

  #pathOf(name: string): ResolvedDataPath['dataPath'] {
    return this.#paths.get(name)?.dataPath ?? 'none';
  }

  /** Whether the worker takes clients in: until the kernel does, where it is to do so. */
  #isCarried(frontend: DesiredFrontend): boolean {
    const { name } = frontend;
    const path = this.#pathOf(name);
    // A self-test may have passed since an earlier slice resolved the path.
    const usesProxy =
      isUserspace(path) && isUserspace(resolveDataPath(frontend, this.#kernel).dataPath);
    if (usesProxy) return !this.#isDeciding(frontend);
    return path !== 'none' && this.#steered.has(name) && this.#kernel.standing(name) === null;
  }

  /** Whether the kernel may be about to take it: to start a worker would take longer. */
  #isDeciding(frontend: DesiredFrontend): boolean {
    return this.#toTry(frontend).some((kind) => this.#kernel.isDeciding(frontend.name, kind));
  }

  /** The path in the kernel on which it is, or from which the proxy has not taken over yet. */
  #kindOf({ name }: DesiredFrontend): Forwarder['kind'] | null {
    const path = this.#pathOf(name);
    if (isKernel(path)) return path;
    if (!isUserspace(path)) return null;
    return this.#isProxied(name) ? null : this.#kernel.standing(name);
  }

  /** @param anew the worker knows nothing yet */
  *#assign(anew = false): Work {
    const balanced = this.#desired.frontends.filter(({ name }) => this.#pathOf(name) !== 'none');
    const assignments = yield* mapping(balanced, (frontend) => ({
      frontend: withoutMembers(
        frontend,
        frontend.backends.filter((each) => !this.#loops(each)),
      ),
      carries: this.#isCarried(frontend),
      preferredPort: this.#ports.get(frontend.name) ?? 0,
      favoured: favouredBy(frontend, this.#home),
    }));
    // A new port alone is no reason to tell the worker, which chose it.
    const carried = assignments
      .map((each) => `${each.frontend.name} ${each.carries} ${each.favoured}`)
      .join();
    const { desired, carried: before } = this.#assigned;
    if (!anew && desired === this.#desired && carried === before) return;
    this.#assigned = { desired: this.#desired, carried };
    this.#link.assign(assignments);
  }

  /** A backend that is itself a frontend would send each connection round in circles. */
  #loops({ address, port }: DesiredBackend): boolean {
    return this.#byPort.get(port)?.some((each) => each.address === address) ?? false;
  }

  #steer(): void {
    const redirects: Redirect[] = [];
    for (const frontend of this.#desired.frontends) {
      const { name, address, port, protocol } = frontend;
      const toPort = this.#ports.get(name);
      if (toPort === undefined || !this.#isCarried(frontend)) continue;
      redirects.push({ address, port, protocol, toPort });
    }
    this.#steering.want(redirects);
  }

  async #declare(steering: Steering, redirects: readonly Redirect[]): Promise<void> {
    await steering.set(redirects);
    const before = this.#steered;
    const keyOf = ({ address, port, protocol }: Omit<Redirect, 'toPort'>): string =>
      `${address} ${port} ${protocol}`;
    const keys = new Set(redirects.map(keyOf));
    const steered = this.#desired.frontends.filter((each) => keys.has(keyOf(each)));
    this.#steered = new Set(steered.map(({ name }) => name));
    if (!sameMembers(before, this.#steered)) this.#arrange();
  }

  /** Sets the plans of the kernel's paths, and ends what nobody answers any more. */
  *#forward(): Work {
    if (!this.#isTold) return;
    this.#kernel.access.want(this.#desired.frontends);
    const plans = new Map<Forwarder['kind'], ForwardPlan[]>();
    const add = (kind: Forwarder['kind'], plan: ForwardPlan): void => {
      if (!plans.has(kind)) plans.set(kind, []);
      plans.get(kind)?.push(plan);
    };
    const active: [Forwarder['kind'], ForwardPlan][] = [];
    const isAnyRelayed = this.#desired.frontends.some((each) => mayRelay(each, this.#kernel));
    const home = isAnyRelayed ? this.#localAddresses() : this.#home;
    for (const frontend of this.#desired.frontends) {
      const { name } = frontend;
      yield;
      const report = this.#reports.get(name);
      const kind = this.#kindOf(frontend);
      const plan = planOf(frontend, report, this.#planBefore(frontend));
      // Whoever holds the VIP may pass connections on to this host, whatever path it takes itself.
      const relayed = this.#relay.plan(frontend, { plan, report, leads: kind === 'relay', home });
      if (kind === null && relayed === null) {
        this.#plans.delete(name);
        continue;
      }
      this.#plans.set(name, plan);
      if (relayed !== null) add('relay', relayed);
      if (kind === null) continue;
      if (kind !== 'relay') add(kind, preferring(plan, favouredBy(frontend, this.#home)));
      active.push([kind, plan]);
    }
    this.#kernel.want(plans);
    yield* mapping(active, ([kind, plan]) => this.#letGo(kind, plan));
  }

  /** Members know themselves whether they serve: until the first verdicts, nobody is left out. */
  #planBefore(frontend: DesiredFrontend): ForwardPlan | undefined {
    const before = this.#plans.get(frontend.name);
    return before ?? (mayRelay(frontend, this.#kernel) ? planOfAll(frontend) : undefined);
  }

  #letGo(kind: Forwarder['kind'], plan: ForwardPlan): void {
    for (const backend of this.#reports.get(plan.name)?.backends ?? []) {
      const isGone = hasVanished(backend, plan.protocol);
      if (!isGone && this.#gone.size === 0) continue;
      const key = `${plan.name} ${backend.name} ${backend.address} ${backend.port}`;
      if (!isGone) this.#gone.delete(key);
      if (!isGone || this.#gone.has(key)) continue;
      this.#gone.add(key);
      this.#kernel.sever(kind, plan, { ...backend, mode: 'masquerade' });
    }
  }

  /** Has the kernel's paths tried for those that would take them, and for those that have to. */
  *#try(): Work {
    const candidates = yield* mapping(this.#desired.frontends, (frontend) => {
      const { name } = frontend;
      const awaited = awaitedIn(frontend);
      // Another host may have the address of one that was reached.
      for (const each of frontend.backends) {
        if (awaited.includes(each.address)) this.#kernel.forget(name, each);
      }
      const { backends } = planOf(frontend, this.#reports.get(name), this.#plans.get(name));
      return this.#toTry(frontend).map((kind) => candidateOf(frontend, kind, backends));
    });
    this.#kernel.consider(candidates.flat());
  }

  /** The paths in the kernel that this frontend may take, or has to. */
  #toTry(frontend: DesiredFrontend): readonly Forwarder['kind'][] {
    return pathsToTest(frontend, this.#pathOf(frontend.name), this.#kernel);
  }

  #reported(frontends: readonly FrontendReport[]): void {
    this.#reports = new Map(frontends.map((report) => [report.name, report]));
    const desired = new Set(this.#desired.frontends.map(({ name }) => name));
    for (const { name, port } of frontends) {
      if (port > 0 && desired.has(name)) this.#ports.set(name, port);
    }
    this.#arrange();
    if (this.#started) this.#resets.follow(frontends);
    this.#changed();
  }

  #lost(reason: string): void {
    this.#resets.follow([]);
    this.#tally.fold(this.#reports.values());
    this.#reports = new Map();
    this.#absence = `the proxy worker ${reason}; it is restarted`;
    this.#absentSinceWallMs = this.#clock.wallNow();
    this.#changed();
  }

  #viewOf(frontend: DesiredFrontend): FrontendView {
    const { name } = frontend;
    return frontendView({
      frontend,
      path: this.#paths.get(name) ?? resolveDataPath(frontend, this.#kernel),
      report: this.#reports.get(name),
      plan: this.#plans.get(name),
      isPending: this.#isPending(name),
      favoured: favouredBy(frontend, this.#home),
      kernel: this.#kernel,
      tally: this.#tally,
      absence: this.#absence,
      absentSinceWallMs: this.#absentSinceWallMs,
      workerFailure: this.#link.failure,
      steeringError: this.#steering.error,
      loops: (backend) => this.#loops(backend),
    });
  }

  /** Connections that the kernel carries for a frontend. */
  #forwarded(name: string, backends: readonly DesiredBackend[]): number {
    return backends.reduce((sum, each) => sum + this.#kernel.connections(name, each.name), 0);
  }

  #changed(): void {
    this.#views.clear();
    for (const listener of this.#listeners) listener();
  }
}

function firstUsers(frontends: readonly DesiredFrontend[]): Map<string, DesiredFrontend> {
  const users = new Map<string, DesiredFrontend>();
  for (const frontend of frontends.toReversed()) {
    for (const { address, port } of frontend.backends) users.set(endpoint(address, port), frontend);
  }
  return users;
}

/** What a worker is told: how members relay is not its business. */
function withoutMembers(
  { relay: _relay, ...frontend }: DesiredFrontend,
  backends: readonly DesiredBackend[],
): DesiredFrontend {
  return { ...frontend, backends };
}
