/**
 * The agent's side of balancing: turns what is desired into work for the worker process and
 * redirects for the kernel, and says what became of it. It carries no traffic itself, and no state
 * that matters: a worker that dies is told everything again, and finds its port free.
 */
import type { Clock, Millis } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { Prng } from '../base/prng.ts';
import { sameMembers } from '../base/sets.ts';
import {
  asksToRelay,
  endpoint,
  isKernel,
  isUserspace,
  kernelChoice,
  mayRelay,
  type ResolvedDataPath,
  resolveDataPath,
} from './data-path.ts';
import { hasVanished } from './health/health.ts';
import { Resets } from './health/resets.ts';
import { Departed } from './kernel/departed.ts';
import { type KernelParts, KernelPaths } from './kernel/paths.ts';
import { planOf, planOfAll, relayPlanOf, reportOf } from './kernel/plans.ts';
import { isLarge, PacedSteps } from './pacing.ts';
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
  Way,
  WorkerHost,
} from './ports.ts';
import { favouredBy, type HomeAddresses, preferenceInWords, preferring } from './preference.ts';
import { Reconciler } from './reconciler.ts';
import { Tally } from './tally.ts';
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
  #desiredText = JSON.stringify(this.#desired);
  /** The steps of {@link #arrange}. Self-tests come first: the proxy waits for their results. */
  readonly #steps = [
    () => this.#try(),
    () => this.#directWorkers(),
    () => this.#forward(),
    () => this.#changed(),
  ];
  readonly #pacedSteps: PacedSteps;
  /** By endpoint; null after a change. */
  #backendIndex: ReadonlyMap<string, readonly BackendView[]> | null = null;
  #byPort: ReadonlyMap<number, readonly DesiredFrontend[]> = new Map();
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
  /** Of each frontend, the hosts that were there from the first, and those reached since. */
  readonly #familiar = new Map<string, Set<string>>();
  readonly #departed: Departed;
  readonly #resets: Resets;
  #absent: AbsentHosts = { missed: new Set(), dead: new Set() };
  #started = false;
  /** Before, what a former agent's kernel paths do is not wrong. */
  #isTold = false;

  constructor(parts: LbControllerParts) {
    this.#clock = parts.clock;
    // A self-test may finish between two steps.
    const steps = this.#steps.map((step) => () => {
      this.#resolvePaths();
      step();
    });
    this.#pacedSteps = new PacedSteps(parts.clock, steps);
    this.#formerlyRelayed = parts.kernel.formerlyRelayed ?? new Set();
    this.#localAddresses = parts.localAddresses;
    this.#departed = new Departed(parts.clock, () => this.#membersChanged());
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
    this.#link = new WorkerPool({
      clock,
      random,
      log,
      host: parts.workers,
      resting: parts.healthCheckWorker,
      count: parts.workerCount,
      onStart: () => this.#assign(true),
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
    // Both are plain data; whoever calls often costs nothing while nothing changes.
    const text = JSON.stringify(desired);
    if (text === this.#desiredText) return;
    this.#desiredText = text;
    this.#desired = desired;
    this.#byPort = Map.groupBy(desired.frontends, ({ port }) => port);
    this.#forgetFormer(desired);
    const names = new Set(desired.frontends.map(({ name }) => name));
    for (const known of [this.#ports, this.#plans, this.#familiar]) {
      for (const name of known.keys()) if (!names.has(name)) known.delete(name);
    }
    this.#departed.keepOnly(names);
    this.#tally.keepOnly(desired.frontends);
    if (!this.#started) {
      this.#changed();
      return;
    }
    this.#home = this.#lookHome();
    this.#arrange();
  }

  /** What the kernel tracks of a VIP that is new here is of a process that was killed with it. */
  #forgetFormer({ frontends }: LbDesired): void {
    for (const { address } of frontends) {
      if (this.#known.has(address)) continue;
      this.#known.add(address);
      // Whether members relay may not be known yet; those of this host's server go on all the same.
      const mayGoOn = this.#formerlyRelayed.has(address) ? asksToRelay : undefined;
      this.#kernel.release(address, this.#relayedPorts(address, mayGoOn));
    }
  }

  /** Every desired frontend as it is on this host now. */
  view(only: (frontend: DesiredFrontend) => boolean = () => true): FrontendView[] {
    return this.#desired.frontends.filter(only).map((frontend) => this.#viewOf(frontend));
  }

  /** A server as the first frontend that uses it sees it. */
  backendAt(address: string, port: number): BackendView | undefined {
    this.#backendIndex ??= Map.groupBy(
      this.view().flatMap(({ backends }) => backends),
      (each) => endpoint(each.address, each.port),
    );
    return this.#backendIndex.get(endpoint(address, port))?.[0];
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
    const relayed = this.#desired.frontends.filter(
      (frontend) => frontend.address === address && isRelayed(frontend),
    );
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
    this.#absent = hosts;
    this.#membersChanged();
  }

  #membersChanged(): void {
    if (isLarge(this.#desired.frontends)) this.#arrange();
    else if (this.#started) this.#forward();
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
    this.#pacedSteps.cancel();
    this.#departed.stop();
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
    if (isLarge(this.#desired.frontends)) {
      this.#pacedSteps.request();
      return;
    }
    this.#resolvePaths();
    for (const step of this.#steps) step();
  }

  #resolvePaths(): void {
    const { frontends } = this.#desired;
    this.#paths = new Map(
      frontends.map((frontend) => [frontend.name, resolveDataPath(frontend, this.#kernel)]),
    );
  }

  #directWorkers(): void {
    const { frontends } = this.#desired;
    const isAnyBalanced = frontends.some(({ name }) => this.#pathOf(name) !== 'none');
    // A worker that starts now asks by itself.
    if (!isAnyBalanced || !this.#link.start()) this.#assign();
    this.#steer();
  }

  #pathOf(name: string): ResolvedDataPath['dataPath'] {
    return this.#paths.get(name)?.dataPath ?? 'none';
  }

  /** Whether the worker takes clients in: until the kernel does, where it is to do so. */
  #isCarried(frontend: DesiredFrontend): boolean {
    const { name } = frontend;
    const path = this.#pathOf(name);
    if (isUserspace(path)) return !this.#isDeciding(frontend);
    return isKernel(path) && this.#steered.has(name) && this.#kernel.standing(name) === null;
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
    const isTakenOver = this.#steered.has(name) && this.#reports.get(name)?.serving === true;
    return isTakenOver ? null : this.#kernel.standing(name);
  }

  /** @param anew the worker knows nothing yet */
  #assign(anew = false): void {
    const balanced = this.#desired.frontends.filter(({ name }) => this.#pathOf(name) !== 'none');
    // The port is only where a new worker begins: that it has one now is no news to it.
    const carried = balanced
      .map((each) => [each.name, this.#isCarried(each), ...favouredBy(each, this.#home)].join(' '))
      .join();
    const { desired, carried: before } = this.#assigned;
    if (!anew && desired === this.#desired && carried === before) return;
    this.#assigned = { desired: this.#desired, carried };
    const assignments = balanced.map((frontend) => ({
      frontend: {
        ...withoutMembers(frontend),
        backends: frontend.backends.filter((each) => !this.#loops(each)),
      },
      carries: this.#isCarried(frontend),
      preferredPort: this.#ports.get(frontend.name) ?? 0,
      favoured: favouredBy(frontend, this.#home),
    }));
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
  #forward(): void {
    if (!this.#isTold) return;
    this.#kernel.access.want(this.#desired.frontends);
    const plans = new Map<Forwarder['kind'], ForwardPlan[]>();
    const add = (kind: Forwarder['kind'], plan: ForwardPlan): void => {
      if (!plans.has(kind)) plans.set(kind, []);
      plans.get(kind)?.push(plan);
    };
    const isAnyRelayed = this.#desired.frontends.some((each) => mayRelay(each, this.#kernel));
    const home = isAnyRelayed ? this.#localAddresses() : this.#home;
    for (const frontend of this.#desired.frontends) {
      const { name } = frontend;
      const kind = this.#kindOf(frontend);
      const plan = planOf(frontend, this.#reports.get(name), this.#planBefore(frontend));
      // Whoever holds the VIP may pass connections on to this host, whatever path it takes itself.
      const relayed = this.#relayed(frontend, plan, kind === 'relay', home);
      if (kind === null && relayed === null) {
        this.#plans.delete(name);
        continue;
      }
      this.#plans.set(name, plan);
      if (relayed !== null) add('relay', relayed);
      if (kind === null) continue;
      if (kind !== 'relay') add(kind, preferring(plan, favouredBy(frontend, this.#home)));
      this.#letGo(kind, plan);
    }
    this.#kernel.want(plans);
  }

  /** Members know themselves whether they serve: until the first verdicts, nobody is left out. */
  #planBefore(frontend: DesiredFrontend): ForwardPlan | undefined {
    const before = this.#plans.get(frontend.name);
    return before ?? (mayRelay(frontend, this.#kernel) ? planOfAll(frontend) : undefined);
  }

  #relayed(
    frontend: DesiredFrontend,
    plan: ForwardPlan,
    leads: boolean,
    home: HomeAddresses,
  ): ForwardPlan | null {
    const { name, prefer } = frontend;
    if (!mayRelay(frontend, this.#kernel)) return null;
    const reaches = (backend: DesiredBackend): boolean =>
      this.#kernel.reaches(name, 'relay', backend);
    const familiar = this.#familiarOf(frontend);
    const view = {
      leads,
      ownFirst: prefer === 'local',
      home,
      absent: this.#absent,
      reaches,
      isShut: this.#kernel.isShut(name),
      isFamiliar: (host: string) => familiar.has(host),
    };
    const relayed = relayPlanOf(frontend, { plan, report: this.#reports.get(name), ...view });
    return relayed && this.#departed.joinTo(relayed);
  }

  #familiarOf(frontend: DesiredFrontend): ReadonlySet<string> {
    const { name, backends } = frontend;
    const before = this.#familiar.get(name);
    const awaited = awaitedIn(frontend);
    const isThere = (backend: DesiredBackend): boolean =>
      !awaited.includes(backend.address) &&
      (before === undefined ||
        before.has(backend.address) ||
        this.#kernel.reaches(name, 'relay', backend));
    const familiar = new Set(backends.filter(isThere).map(({ address }) => address));
    this.#familiar.set(name, familiar);
    return familiar;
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
  #try(): void {
    const candidates = this.#desired.frontends.flatMap((frontend) => {
      const { name, address: vip, port } = frontend;
      const awaited = awaitedIn(frontend);
      // Another host may have the address of one that was reached.
      for (const each of frontend.backends) {
        if (awaited.includes(each.address)) this.#kernel.forget(name, each);
      }
      const { backends } = planOf(frontend, this.#reports.get(name), this.#plans.get(name));
      return this.#toTry(frontend).map((kind) => {
        const place = kind === 'relay' ? placeOf(frontend) : null;
        const way = place === null ? { kind, port } : { kind, port, vip, ...place };
        const tried =
          kind === 'relay' ? backends.filter((each) => !awaited.includes(each.address)) : backends;
        return { name, vip, way, backends: tried, isChosen: frontend.dataPath === 'auto' };
      });
    });
    this.#kernel.consider(candidates);
  }

  /** The paths in the kernel that this frontend may take, or has to. */
  #toTry(frontend: DesiredFrontend): readonly Forwarder['kind'][] {
    const path = this.#pathOf(frontend.name);
    if (frontend.dataPath !== 'auto') return isKernel(path) ? [path] : [];
    const canRelay = mayRelay(frontend, this.#kernel);
    if (canRelay && this.#kernel.trust(frontend, 'relay').works) return ['relay'];
    const choice = kernelChoice(frontend, this.#kernel);
    const rest = path === 'none' || 'problem' in choice ? [] : [choice.kind];
    return canRelay ? ['relay', ...rest] : rest;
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
    const { name, address, port } = frontend;
    const { dataPath, reason } = this.#paths.get(name) ?? resolveDataPath(frontend, this.#kernel);
    const base = { name, address, port, dataPath };
    if (dataPath === 'none') return { ...base, dataPathReason: reason, backends: [] };
    const report = this.#reports.get(name);
    const trouble = isKernel(dataPath)
      ? this.#kernelTrouble(frontend, dataPath)
      : this.#userTrouble(report);
    const preference = this.#preferenceOf(frontend, report);
    const said = [reason, preference, trouble ?? this.#unserved(frontend, report)];
    const dataPathReason = said.filter((each) => each !== null).join('; ');
    const backends = frontend.backends.map((each, index) => {
      const view = this.#backendView(name, each, index, report);
      return this.#loops(each) ? { ...view, reason: 'is a frontend itself: never used' } : view;
    });
    const dataPathTrouble = trouble === null ? {} : { dataPathTrouble: trouble };
    return { ...base, dataPathReason, ...dataPathTrouble, backends };
  }

  #preferenceOf(frontend: DesiredFrontend, report: FrontendReport | undefined): string | null {
    const serving = report?.backends.filter(isServing).map(({ name }) => name);
    return preferenceInWords(frontend, favouredBy(frontend, this.#home), serving ?? null);
  }

  /** Why the proxy cannot serve clients. Without a report, the backends show the reason. */
  #userTrouble(report: FrontendReport | undefined): string | null {
    if (report === undefined) return null;
    const { failure } = this.#link;
    if (failure !== null) return `the proxy worker ${failure}; retrying`;
    if (report.error !== null) return `cannot listen: ${report.error}`;
    const steering = this.#steering.error;
    return steering === null ? null : `the VIP is not steered to the proxy, retrying: ${steering}`;
  }

  /** Why a kernel path fails clients or bypasses the firewall, or null. */
  #kernelTrouble(frontend: DesiredFrontend, kind: Forwarder['kind']): string | null {
    const { name, dataPath, allowedSources } = frontend;
    const unfiltered = allowedSources === undefined ? null : this.#kernel.access.error;
    if (unfiltered !== null)
      return `all clients are refused until allowedSources is installed: ${unfiltered}`;
    const error = this.#kernel.error(kind);
    if (error !== null) return `the VIP is not forwarded, retrying: ${error}`;
    const trouble = this.#kernel.trouble(name, kind);
    return trouble === null || dataPath === 'auto' ? trouble : `${trouble}; set dataPath: auto`;
  }

  /** That nobody is there to serve clients, which the backends tell as well. */
  #unserved(frontend: DesiredFrontend, report: FrontendReport | undefined): string | null {
    const { name } = frontend;
    const path = this.#pathOf(name);
    if (isKernel(path) && this.#plans.get(name)?.backends.length === 0) return REFUSED;
    // In the kernel, connections go on, and so do new ones, by the last verdicts.
    if (report === undefined) return this.#absence;
    if (isKernel(path) || report.serving) return null;
    const isAnybodyThere = report.backends.some(isServing);
    return isAnybodyThere && report.port === 0 ? this.#absence : REFUSED;
  }

  #backendView(
    frontend: string,
    backend: DesiredBackend,
    index: number,
    report: FrontendReport | undefined,
  ): FrontendView['backends'][number] {
    const { name, address, port, weight } = backend;
    const seen = reportOf(report, backend, index);
    const forwarded = this.#kernel.connections(frontend, name);
    const connections = forwarded + (seen?.connections ?? 0);
    const totalConnections = this.#tally.connections(frontend, name, seen?.totalConnections ?? 0);
    const handshakes = this.#kernel.handshakes(frontend, address);
    const counts = { connections, totalConnections, ...(handshakes !== null && { handshakes }) };
    if (seen !== undefined) {
      const { gone: _gone, judged: _judged, ...view } = seen;
      return Object.assign(view, { weight }, counts);
    }
    return {
      name,
      address,
      port,
      weight,
      state: 'down',
      sinceWallMs: this.#absentSinceWallMs,
      reason: report === undefined ? this.#absence : 'no probe has completed yet',
      ...counts,
    };
  }

  /** Connections that the kernel carries for a frontend. */
  #forwarded(name: string, backends: readonly DesiredBackend[]): number {
    return backends.reduce((sum, each) => sum + this.#kernel.connections(name, each.name), 0);
  }

  #changed(): void {
    this.#backendIndex = null;
    for (const listener of this.#listeners) listener();
  }
}

const REFUSED = 'connections are refused: no backend accepts TCP';

function isServing({ state, standby }: BackendView): boolean {
  return (state === 'up' || state === 'degraded') && standby !== true;
}

/** Members that cannot relay yet, because their first agent is about to start. */
function awaitedIn({ relay }: DesiredFrontend): readonly string[] {
  return relay === undefined || 'problem' in relay ? [] : relay.awaited;
}

function placeOf({ relay }: DesiredFrontend): Pick<Way, 'link' | 'macs'> | null {
  return relay === undefined || 'problem' in relay ? null : { link: relay.link, macs: relay.macs };
}

/** What a worker is told: how members relay is not its business. */
function withoutMembers({ relay: _relay, ...frontend }: DesiredFrontend): DesiredFrontend {
  return frontend;
}
