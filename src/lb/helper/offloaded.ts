/**
 * An nftables or IPVS forwarder that moves to a helper process once its plans, which say how to
 * forward each frontend, are large. Building rules, starting nft, netlink requests and reading
 * counters then take no time on the agent's thread, where they would delay the renewal of the
 * lease. The helper takes over the rules that are in the kernel, so open connections continue.
 */

import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { sameData } from '../../base/same-data.ts';
import { serial } from '../../base/serial.ts';
import { inSlices, mapping } from '../../base/slices.ts';
import { MANY_BACKENDS } from '../../base/thresholds.ts';
import type { IpvsForwarder, Marks, PlanHost } from '../../linux/ipvs/forwarder.ts';
import type { ChildHost } from '../../process/child.ts';
import { type Child, spawn } from '../../process/child.ts';
import { Requests } from '../../process/requests.ts';
import type { ForwardCount, Forwarder, ForwardPlan } from '../ports.ts';
import {
  type Call,
  type FromHelper,
  PROGRESS,
  planKey,
  type Reply,
  type TableName,
  type ToHelper,
} from './protocol.ts';

export interface OffloadedDeps {
  readonly clock: Clock;
  readonly table: TableName;
  /**
   * The forwarder for the same table that runs in this process, and is used while plans are small.
   */
  readonly local: Forwarder & Partial<PlanHost & Pick<IpvsForwarder, 'handOver'>>;
  readonly helpers: ChildHost;
  /**
   * Sets the sysctls that these plans need. This runs in the agent and not in the helper, because
   * only the agent records the previous values, from which the sysctls are later restored.
   */
  readonly prepareHost: (plans: readonly ForwardPlan[]) => Promise<void>;
  /** Called before each change, with the plans that the table is to have. */
  readonly onPlans?: (plans: readonly ForwardPlan[]) => void;
}

const HUNG_AFTER_MS: Millis = 60_000;

/** Estimates the work of installing a plan. One backend of a round-robin frontend costs 1. */
function costOf(
  { scheduler, backends, servers = backends }: ForwardPlan,
  table: TableName,
): number {
  if (table === 'ipvs') return Math.max(1, servers.length);
  if (scheduler === 'source-hash') return 64 + 8 * servers.length;
  const slots =
    scheduler === 'weighted' ? backends.reduce((sum, { weight }) => sum + weight, 0) : 0;
  return Math.max(1, servers.length) + slots / 64;
}

export class OffloadedForwarder implements Forwarder, PlanHost {
  readonly kind: Forwarder['kind'];
  readonly #deps: OffloadedDeps;
  #helper: Helper | null = null;
  #plans: readonly ForwardPlan[] = [];
  /** Runs changes one at a time, so that the agent and the helper never write the table at once. */
  readonly #enqueue = serial();

  constructor(deps: OffloadedDeps) {
    this.kind = deps.local.kind;
    this.#deps = deps;
  }

  unavailable(): string | null {
    return this.#deps.local.unavailable();
  }

  set(plans: readonly ForwardPlan[]): Promise<void> {
    const { local, table } = this.#deps;
    const isLarge = plans.reduce((sum, plan) => sum + costOf(plan, table), 0) > MANY_BACKENDS;
    this.#deps.onPlans?.(plans);
    return this.#enqueue(async () => {
      this.#plans = plans;
      await this.#deps.prepareHost(plans);
      if (!isLarge && this.#helper === null) await local.set(plans);
      else await this.#setInHelper();
    });
  }

  installSelfTest(selfTestPlan: ForwardPlan): Promise<void> {
    return this.#enqueue(async () => {
      if (this.#helper === null) return this.#deps.local.installSelfTest?.(selfTestPlan);
      // If the helper has died, its replacement gets the frontends' plans first. Without them, it
      // would remove the frontends from the table.
      const helper = this.#running ?? (await this.#setInHelper());
      await this.#deps.prepareHost([selfTestPlan]);
      return helper.call({ method: 'installSelfTest', selfTestPlan });
    });
  }

  resetBackend(...args: Parameters<Forwarder['resetBackend']>): Promise<number> {
    return (
      this.#running?.call({ method: 'resetBackend', args }) ??
      this.#deps.local.resetBackend(...args)
    );
  }

  endIdle(...args: Parameters<Forwarder['endIdle']>): Promise<number> {
    return this.#running?.call({ method: 'endIdle', args }) ?? this.#deps.local.endIdle(...args);
  }

  release(address: string, relayed: ReadonlySet<number> = new Set()): Promise<number> {
    const call = { method: 'release', address, relayed: [...relayed] } as const;
    return this.#running?.call(call) ?? this.#deps.local.release(address, relayed);
  }

  receive(address: string): Promise<number> {
    return this.#helper?.call({ method: 'receive', address }) ?? this.#deps.local.receive(address);
  }

  /** The helper leaves out backends whose counts are zero. */
  counts(mayLagMs: Millis = 0): Promise<readonly ForwardCount[]> {
    return this.#helper?.call({ method: 'counts', mayLagMs }) ?? this.#deps.local.counts(mayLagMs);
  }

  async retried(): Promise<Readonly<Record<string, number>>> {
    if (this.#running !== null) return this.#running.call({ method: 'retried' });
    return (await this.#deps.local.retried?.()) ?? {};
  }

  clear(): Promise<void> {
    this.#deps.onPlans?.([]);
    // An earlier change may still be waiting for the helper, and would hold up the queue. Killing
    // the helper first ends that wait.
    this.#helper?.kill();
    return this.#enqueue(() => {
      this.#helper?.kill();
      this.#helper = null;
      return this.#deps.local.clear();
    });
  }

  /**
   * Sends the plans to the helper, and first starts one if none is running. If a helper has died,
   * its rules have stayed in the kernel.
   */
  async #setInHelper(): Promise<Helper> {
    const helper = this.#running ?? new Helper(this.#deps, this.#deps.local.handOver?.());
    this.#helper = helper;
    await helper.set(this.#plans);
    return helper;
  }

  get #running(): Helper | null {
    return this.#helper?.failure === null ? this.#helper : null;
  }
}

class Helper {
  /** Why the process has ended, or null. */
  failure: string | null = null;
  readonly #deps: OffloadedDeps;
  readonly #process: Child<ToHelper, FromHelper>;
  readonly #requests = new Requests<Omit<Reply, 'id'>>();
  #sent: ReadonlyMap<string, ForwardPlan> = new Map();
  readonly #marks: Promise<Marks> | undefined;
  /** Resolves once the first plans have been sent to the process. `call` waits for that. */
  readonly #hasPlans = Promise.withResolvers<void>();
  #isConfigured = false;
  #progress = 0;

  constructor(deps: OffloadedDeps, marks: Promise<Marks> | undefined) {
    this.#deps = deps;
    this.#marks = marks;
    this.#process = spawn(deps.helpers);
    this.#process.onMessage((message) => {
      if (message === PROGRESS) this.#progress++;
      else this.#requests.settle(message.id, message);
    });
    this.#process.onExit((reason) => {
      this.failure = `the ${deps.local.kind} helper process ${reason}`;
      this.#requests.settleAll({ error: this.failure });
    });
  }

  async set(plans: readonly ForwardPlan[]): Promise<void> {
    const { table } = this.#deps;
    if (!this.#isConfigured) this.#process.send({ table, marks: await this.#marks });
    this.#isConfigured = true;
    const sending = mapping(plans, (plan) => {
      const key = planKey(plan);
      if (!sameData(this.#sent.get(key), plan)) this.#process.send({ plan });
      return [key, plan] as const;
    });
    this.#sent = new Map(await inSlices(this.#deps.clock, sending));
    const done = this.#send({ method: 'set', keys: [...this.#sent.keys()] });
    this.#hasPlans.resolve();
    await done;
  }

  async call<T>(call: Call): Promise<T> {
    await this.#hasPlans.promise;
    return this.#send(call);
  }

  async #send<T>(call: Call): Promise<T> {
    if (this.failure !== null) throw new Error(this.failure);
    const { clock } = this.#deps;
    const watch = (before: number): Timer =>
      clock.after(HUNG_AFTER_MS, () => {
        if (this.#progress === before) this.kill();
        else timer = watch(this.#progress);
      });
    let timer = watch(this.#progress);
    const { result, error } = await this.#requests.request((id) =>
      this.#process.send({ id, call }),
    );
    timer.cancel();
    if (error !== undefined) throw new Error(error);
    return result as T;
  }

  kill(): void {
    this.#process.kill();
  }
}
