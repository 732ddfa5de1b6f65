/**
 * Reconciles one kernel data path: installs plans, ends connections to dead backends, and counts
 * open connections.
 */

import { atBeat, type Clock, type Millis, sleep, type Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import { sameMembers } from '../../base/sets.ts';
import { inSlices, REST_MS, type Work } from '../../base/slices.ts';
import { hasManyBackends } from '../../base/thresholds.ts';
import type { ForwardBackend, ForwardCount, Forwarder, ForwardPlan, IdleLimit } from '../ports.ts';
import { Reconciler } from '../reconciler.ts';
import type { Access } from './access.ts';
import { RetryCounts, type RetryCountsDeps } from './retry-counts.ts';

export interface ForwardingDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  readonly forwarder: Forwarder;
  readonly access: Pick<Access, 'guard'>;
  readonly nftFault?: (() => string | null) | undefined;
  /** The installed plans or the error have changed. */
  readonly onChange: () => void;
  readonly onCount: () => void;
  /** Reports connections newly forwarded to a backend. */
  readonly onLed: (frontend: string, backend: string, connections: number) => void;
  readonly onRetried: RetryCountsDeps['onRetried'];
}

/**
 * Open connections are counted at most this often. If a count is slow, the pause grows to
 * `COUNT_SHARE` times its duration, so that counting takes at most 1% of the time.
 */
const COUNT_EVERY_MS: Millis = 2_000;
const COUNT_SHARE = 100;
/**
 * The periodic count may notice closed connections this late, because looking for them can cost the
 * kernel 10 ms.
 */
const ENDS_LATE_MS: Millis = 10_000;
const RECEIVE_BATCH = 32;

export class Forwarding {
  readonly #deps: ForwardingDeps;
  readonly #reconciler: Reconciler<ForwardPlan>;
  readonly #retryCounts: RetryCounts;
  #plans: readonly ForwardPlan[] = [];
  #isLarge = false;
  /** The frontends of the plans that were set last. */
  #installed: ReadonlySet<string> = new Set();
  /** The frontends in `#installed` whose plan has a backend. */
  #serving: ReadonlySet<string> = new Set();
  /** The last reading, by frontend and backend. */
  #counts: ReadonlyMap<string, ReadonlyMap<string, ForwardCount>> = new Map();
  /**
   * The last connection total of each backend. It is kept when a backend leaves the plan, because
   * the kernel's counter for it may stay too.
   */
  readonly #totals = new Map<string, number>();
  #counting: Timer | null = null;
  #lastCountMs: Millis = 0;
  /** Serializes counts, so that an old reading cannot replace a newer one. */
  #counted: Promise<void> = Promise.resolve();
  /**
   * With a large spec, simultaneous {@link resetBackend} calls share one count of connections (this
   * field), and then take turns (the next field).
   */
  #sharedCount: Promise<void> | null = null;
  #resetTurn: Promise<void> = Promise.resolve();
  /** The VIPs for which {@link receive} was called, and which wait for the update in progress. */
  readonly #arrived = new Set<string>();
  #receiving: Promise<void> = Promise.resolve();
  #stopped = false;

  constructor(deps: ForwardingDeps) {
    const { clock, random, log, forwarder, onChange } = deps;
    this.#deps = deps;
    this.#retryCounts = new RetryCounts(deps);
    this.#reconciler = new Reconciler({
      clock,
      random,
      log: log.child({ dataPath: forwarder.kind }),
      events: { failed: 'lb.not-forwarded', again: 'lb.forwarded' },
      declare: (plans) => this.#declare(plans),
      clear: () =>
        forwarder.retire && !deps.nftFault?.() ? forwarder.retire() : forwarder.clear(),
      onChange,
    });
  }

  /** Why the plans are not installed, or null. */
  get error(): string | null {
    return this.#reconciler.error;
  }

  get failures(): number {
    return this.#reconciler.failures;
  }

  unavailable(): string | null {
    return this.#deps.forwarder.unavailable();
  }

  /** Installs exactly these plans, asynchronously. */
  want(plans: readonly ForwardPlan[]): void {
    this.#plans = plans;
    this.#isLarge = hasManyBackends(
      plans.map((plan) => ({ backends: plan.servers ?? plan.backends })),
    );
    this.#reconciler.want(plans);
    this.#retryCounts.follow(plans);
    if (plans.length === 0 || this.#counting !== null) return;
    this.#counting = this.#deps.clock.after(0, () => void this.#keepCounting());
  }

  /** Whether a plan for this frontend is installed. */
  stands(frontend: string): boolean {
    return this.#installed.has(frontend);
  }

  /** Whether the kernel forwards new connections of this frontend to a backend. */
  serves(frontend: string): boolean {
    return this.#serving.has(frontend);
  }

  /** Installs the plans again, because another program may have removed the rules. */
  check(): void {
    if (this.#plans.length > 0 || this.#deps.nftFault?.()) this.#reconciler.check();
  }

  async agentLost(address: string): Promise<void> {
    if (this.#deps.forwarder.agentLost?.(address) !== true) return;
    await this.#reconciler.settled();
    this.#reconciler.check();
  }

  /** Resolves when the update in progress, if any, has ended. */
  settled(): Promise<void> {
    return this.#reconciler.settled();
  }

  connections(frontend: string, backend: string): number {
    return this.#counts.get(frontend)?.get(backend)?.connections ?? 0;
  }

  /**
   * Counts now, instead of waiting for the next periodic count.
   *
   * @param mayLagMs see {@link Forwarder.counts}
   */
  recount(mayLagMs: Millis = 0): Promise<void> {
    // After the last plan is removed, count once more to clear the old counts.
    const isAny = this.#plans.length > 0 || this.#counts.size > 0;
    if (isAny) this.#counted = this.#counted.then(() => this.#count(mayLagMs));
    return this.#counted;
  }

  /**
   * Ends the connections to a backend. It first waits for the update in progress, because until
   * that ends, an older plan could still send new connections to the backend.
   */
  async resetBackend(frontend: ForwardPlan, backend: ForwardBackend): Promise<void> {
    await this.#reconciler.settled();
    if (this.#isLarge && !(await this.#awaitSeverTurn(frontend.name, backend.name))) return;
    await this.#end({ frontend: frontend.name, backend: backend.name }, () =>
      this.#deps.forwarder.resetBackend(frontend, backend),
    );
  }

  /**
   * Waits for this backend's turn to have its connections ended. A server that fails may be a
   * backend of a thousand frontends, and without turns they would all scan the conntrack table at
   * once. Resolves with false if there is nothing to end, because the backend has no connections or
   * has recovered during the wait.
   */
  async #awaitSeverTurn(frontend: string, backend: string): Promise<boolean> {
    const pause = (): Promise<void> => sleep(this.#deps.clock, REST_MS);
    this.#sharedCount ??= pause().then(async () => {
      await this.#reconciler.settled();
      this.#sharedCount = null;
      await this.recount();
    });
    await this.#sharedCount;
    if (this.connections(frontend, backend) === 0) return false;
    this.#resetTurn = this.#resetTurn.then(pause);
    await this.#resetTurn;
    const plan = this.#plans.find(({ name }) => name === frontend);
    return !this.#stopped && plan?.backends.some(({ name }) => name === backend) !== true;
  }

  /** Ends idle connections to a live backend. Rejects on a kernel error. */
  async endIdle(
    frontend: Pick<ForwardPlan, 'name' | 'address' | 'port' | 'protocol'>,
    backend: Pick<ForwardBackend, 'name' | 'address' | 'port'>,
    limit: IdleLimit,
  ): Promise<number> {
    const connections = await this.#deps.forwarder.endIdle(frontend, backend, limit);
    const [where, whose] = [frontend.name, backend.name];
    const { log } = this.#deps;
    if (connections > 0)
      log.info('lb.idle-ended', { frontend: where, backend: whose, connections });
    return connections;
  }

  /** Ends the connections of a VIP that has left this host, except those to the `relayed` ports. */
  async release(address: string, relayed: ReadonlySet<number>): Promise<void> {
    await this.#end({ vip: address }, () => this.#deps.forwarder.release(address, relayed));
  }

  /**
   * Call when a VIP, or a data path for it, has arrived on this host. Deletes what the kernel
   * remembers of packets that clients sent here earlier, which would misdirect their next packets.
   */
  async receive(address: string): Promise<void> {
    const isFirst = this.#arrived.size === 0;
    this.#arrived.add(address);
    if (isFirst) this.#receiving = this.#receiveAll();
    await this.#receiving;
  }

  /**
   * Handles the VIPs in `#arrived` in batches, because a thousand may have waited for the same
   * update.
   */
  async #receiveAll(): Promise<void> {
    const { clock, forwarder } = this.#deps;
    await this.#reconciler.settled();
    const addresses = [...this.#arrived];
    this.#arrived.clear();
    for (let start = 0; start < addresses.length && !this.#stopped; start += RECEIVE_BATCH) {
      if (start > 0) await sleep(clock, REST_MS);
      const batch = addresses.slice(start, start + RECEIVE_BATCH);
      await Promise.all(batch.map((vip) => this.#end({ vip }, () => forwarder.receive(vip))));
    }
  }

  /** Removes everything; rejects when that failed. */
  async stop(): Promise<void> {
    this.#stopped = true;
    this.#retryCounts.stop();
    this.#counting?.cancel();
    await this.#reconciler.stop();
  }

  async #declare(plans: readonly ForwardPlan[]): Promise<void> {
    const { access, forwarder } = this.#deps;
    const isRestricted = plans.some(({ allowedSources }) => allowedSources !== undefined);
    // While the `nft` program is broken, `set` cannot work, but `clear` can still remove rules.
    if (plans.length === 0 && this.#deps.nftFault?.()) await forwarder.clear();
    else await forwarder.set(isRestricted ? await access.guard(plans) : plans);
    const [before, servedBefore] = [this.#installed, this.#serving];
    // A relay plan with `leads: false` only accepts the packets that other members forward. It is
    // not this host's data path for the frontend, so it does not count as installed.
    const leading = plans.filter(({ relay }) => relay?.leads !== false);
    this.#installed = new Set(leading.map(({ name }) => name));
    this.#serving = new Set(leading.flatMap((plan) => (plan.backends.length > 0 ? plan.name : [])));
    const fresh = leading.filter(({ name }) => !before.has(name));
    for (const address of new Set(fresh.map((plan) => plan.address))) void this.receive(address);
    if (!sameMembers(before, this.#installed)) this.#deps.onChange();
    else if (!sameMembers(servedBefore, this.#serving)) this.#deps.onCount();
  }

  async #end(what: Readonly<Record<string, string>>, end: () => Promise<number>): Promise<void> {
    const { log } = this.#deps;
    try {
      const connections = await end();
      if (connections > 0) log.info('lb.connections-ended', { ...what, connections });
    } catch (error) {
      log.warn('lb.connections-kept', { ...what, reason: describeError(error) });
    }
  }

  /** Stores a reading; returns whether it differs from the last. */
  *#record(counts: readonly ForwardCount[]): Work<boolean> {
    const next = new Map<string, Map<string, ForwardCount>>();
    let isChanged = false;
    for (const count of counts) {
      const { frontend, backend, connections, total } = count;
      if (!next.has(frontend)) yield;
      next.set(frontend, (next.get(frontend) ?? new Map()).set(backend, count));
      const key = keyOf(frontend, backend);
      const before = this.#totals.get(key) ?? 0;
      this.#totals.set(key, total);
      // A total that has shrunk comes from a recreated counter, so all of it is new.
      const led = total < before ? total : total - before;
      if (led > 0) this.#deps.onLed(frontend, backend, led);
      isChanged ||= led > 0 || connections !== this.connections(frontend, backend);
    }
    this.#counts = next;
    return isChanged;
  }

  async #count(mayLagMs: Millis): Promise<void> {
    const { clock, forwarder, log, onCount } = this.#deps;
    try {
      const counts = await forwarder.counts(mayLagMs);
      if (await inSlices(clock, this.#record(counts))) onCount();
    } catch (error) {
      log.debug('lb.not-counted', { reason: describeError(error) });
    }
  }

  async #keepCounting(): Promise<void> {
    const { clock } = this.#deps;
    const began = clock.now();
    await this.recount(ENDS_LATE_MS);
    if (this.#stopped) return;
    this.#counting = null;
    // The pause is proportional to the duration of a count. The shorter of the last two durations
    // is used, because a single slow count has probably only waited for a CPU, as on a host that is
    // starting.
    const tookMs = clock.now() - began;
    const nextMs = Math.max(COUNT_EVERY_MS, Math.min(tookMs, this.#lastCountMs) * COUNT_SHARE);
    this.#lastCountMs = tookMs;
    if (this.#plans.length === 0) return;
    this.#counting = atBeat(clock, nextMs, () => void this.#keepCounting());
  }
}

function keyOf(frontend: string, backend: string): string {
  return `${frontend} ${backend}`;
}
