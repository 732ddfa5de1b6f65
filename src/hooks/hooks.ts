/**
 * Schedules the hooks: the operator's commands that run when this host acquires or releases a VIP,
 * for example to move the address in a hosting provider's API. Each VIP runs one hook at a time,
 * and only for its latest change.
 *
 * The hooks run in a separate process (runner.ts), but that process never retries a failed hook by
 * itself. The agent orders each retry. If the agent freezes and the VIP moves, the retries
 * therefore stop, and cannot take the address back from the next holder.
 */
import type { Alarm } from '../base/alarm.ts';
import { Backoff, type BackoffOptions } from '../base/backoff.ts';
import { type Clock, type Millis, sleep, type Timer } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import { count } from '../base/words.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import type { HookConfig } from '../config/hooks-config.ts';
import type { VipTransition } from '../vip/ports.ts';
import { HookRunner } from './runner.ts';

export type VipKind = 'control-plane' | 'service';

/**
 * The most hooks that run at once. Control-plane VIPs and Service VIPs each have this limit to
 * themselves, so that the hooks of Service VIPs never delay those of the control plane.
 */
const MAX_RUNNING = 4;
const retryDelays: BackoffOptions = { firstMs: 1_000, maxMs: 30_000 };
/**
 * An acquire hook is retried forever, because clients may not reach the VIP until it succeeds. A
 * release hook is retried only twice, because a late run could undo what the next holder's acquire
 * hook has done.
 */
const defaultRetries = { acquire: Number.POSITIVE_INFINITY, release: 2 };
const RELEASE_WARNING_MS: Millis = 600_000;
const STOP_WITHIN_MS: Millis = 5_000;
const MAX_WARNINGS = 5;

export interface HooksDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly config: Pick<AgentConfig, 'hooks' | 'node' | 'cluster'>;
}

interface Job {
  readonly address: string;
  readonly kind: VipKind;
  readonly event: 'acquire' | 'release';
  readonly epoch: number;
  readonly hook: HookConfig;
  attempts: number;
  readonly retry: Backoff;
  error: string | null;
  timer: Timer | null;
}

export class Hooks {
  readonly #deps: HooksDeps;
  readonly #runner: Pick<HookRunner, 'run' | 'stop'>;
  /**
   * For each held VIP, its epoch: a number that is larger for each later holder. The release hook
   * gets the same number as the acquire hook.
   */
  readonly #epochs = new Map<string, number>();
  /**
   * The hook job of each address, kept until it succeeds or a later change of the VIP replaces it.
   */
  readonly #jobs = new Map<string, Job>();
  readonly #queue = new Set<Job>();
  readonly #running = new Map<string, { readonly job: Job; readonly kill: () => void }>();
  #timer: Timer | null = null;
  #isStopped = false;

  constructor(deps: HooksDeps, runner: Pick<HookRunner, 'run' | 'stop'> = new HookRunner()) {
    this.#deps = deps;
    this.#runner = runner;
  }

  /**
   * Queues the hook for a VIP's change. This is called in the middle of a claim or a withdrawal, so
   * the hook starts only in a later turn of the event loop.
   */
  note(kind: VipKind, transition: Omit<VipTransition, 'reason'>): void {
    const { address, held } = transition;
    const epoch = held ? transition.epoch : this.#epochs.get(address);
    if (epoch == null || (held && epoch === this.#epochs.get(address))) return;
    if (held) this.#epochs.set(address, epoch);
    else this.#epochs.delete(address);
    this.#forget(address);
    const running = this.#running.get(address);
    if (running?.job.event === 'acquire') running.kill();
    const event = held ? 'acquire' : 'release';
    const hook = this.#deps.config.hooks?.[event];
    if (hook === undefined) return;
    const retry = new Backoff(retryDelays);
    const job: Job = {
      address,
      kind,
      event,
      epoch,
      hook,
      retry,
      attempts: 0,
      error: null,
      timer: null,
    };
    this.#jobs.set(address, job);
    this.#enqueue(job);
  }

  /** Warnings for `status`, those of the control plane first. */
  failures(): readonly string[] {
    return this.alarms().map(({ message }) => message);
  }

  alarms(): readonly Alarm<'hook-failed'>[] {
    const code = 'hook-failed';
    const { name } = this.#deps.config.node;
    const failed = [...this.#jobs.values()]
      .filter(({ error }) => error !== null)
      .sort((a, b) => Number(a.kind === 'service') - Number(b.kind === 'service'));
    const alarms = failed.slice(0, MAX_WARNINGS).map((job): Alarm<typeof code> => {
      const tries = `${count(job.attempts, 'attempt')}, ${mayRetry(job) ? 'retrying' : 'gave up'}`;
      const message =
        `the ${job.event} hook for ${job.address} failed on ` + `${name} (${tries}): ${job.error}`;
      return { code, subject: job.address, message };
    });
    const rest = failed.length - alarms.length;
    const message = `hooks failed for ${count(rest, 'more VIP')} on ${name}`;
    return rest > 0 ? [...alarms, { code, subject: '*', message }] : alarms;
  }

  /** Call after the VIPs are released: gives their hooks a moment to finish. */
  async stop(): Promise<void> {
    const { clock } = this.#deps;
    const deadline = clock.now() + STOP_WITHIN_MS;
    while (this.#queue.size + this.#running.size > 0 && clock.now() < deadline)
      await sleep(clock, 20);
    this.#isStopped = true;
    this.#runner.stop();
    for (const address of this.#jobs.keys()) this.#forget(address);
  }

  #forget(address: string): void {
    const job = this.#jobs.get(address);
    if (job === undefined) return;
    job.timer?.cancel();
    this.#queue.delete(job);
    this.#jobs.delete(address);
  }

  #enqueue(job: Job): void {
    this.#queue.add(job);
    this.#schedule();
  }

  #schedule(): void {
    this.#timer ??= this.#deps.clock.after(0, () => {
      this.#timer = null;
      if (!this.#isStopped) this.#dispatch();
    });
  }

  #dispatch(): void {
    const free = { 'control-plane': MAX_RUNNING, service: MAX_RUNNING };
    for (const { job } of this.#running.values()) free[job.kind]--;
    for (const job of this.#queue) {
      if (free[job.kind] === 0 || this.#running.has(job.address)) continue;
      free[job.kind]--;
      this.#queue.delete(job);
      this.#start(job);
    }
  }

  #start(job: Job): void {
    const { node, cluster } = this.#deps.config;
    const env = {
      HOLDFAST_EVENT: job.event,
      HOLDFAST_VIP: job.address,
      HOLDFAST_VIP_KIND: job.kind,
      HOLDFAST_EPOCH: String(job.epoch),
      HOLDFAST_NODE: node.name,
      HOLDFAST_CLUSTER_ID: cluster.id,
    };
    const hook = { command: job.hook.command, env, timeoutMs: job.hook.timeoutSeconds * 1_000 };
    const kill = this.#runner.run(hook, (error) => {
      this.#running.delete(job.address);
      this.#schedule();
      if (this.#jobs.get(job.address) === job) this.#finish(job, error);
    });
    this.#running.set(job.address, { job, kill });
  }

  #finish(job: Job, error: string | null): void {
    const { clock, log } = this.#deps;
    const fields = { hook: job.event, vip: job.address, epoch: job.epoch };
    if (error === null) {
      log.info(job.error === null ? 'hook.succeeded' : 'hook.recovered', fields);
      this.#forget(job.address);
      return;
    }
    if (job.error === null) log.warn('hook.failed', { ...fields, why: error });
    job.error = error;
    job.attempts++;
    if (mayRetry(job)) {
      job.timer = clock.after(job.retry.next(), () => this.#enqueue(job));
    } else if (job.event === 'release') {
      job.timer = clock.after(RELEASE_WARNING_MS, () => this.#forget(job.address));
    }
  }
}

function mayRetry({ attempts, hook, event }: Job): boolean {
  return attempts <= (hook.retries ?? defaultRetries[event]);
}
