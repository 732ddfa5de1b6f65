/** Keeps one child running: restarts it with backoff after it exits, and kills it if it hangs. */
import { Backoff, type BackoffOptions } from '../base/backoff.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Prng } from '../base/prng.ts';
import { type Child, type ChildHost, spawn } from './child.ts';

/**
 * How long a child may take to send its first message before it is killed and restarted. The limit
 * is generous, because a start that takes more than a few seconds points to a slow host, which
 * repeated starts would slow down further.
 */
const START_LIMIT_MS: Millis = 60_000;

/**
 * Detects a child that has stopped sending messages. The silence is measured by counting ticks of
 * the agent's timer, and not by reading the clock. If the agent itself stalls, no ticks are
 * counted, so the child is not killed for messages that the agent failed to read.
 */
export interface Watchdog {
  readonly tickMs: () => Millis;
  /** The longest silence allowed after the child's first message. */
  readonly limitMs: Millis;
  readonly onTick?: (silentMs: Millis) => void;
  /** Called before the child is killed. */
  readonly onHang?: (pid: number) => void;
}

export interface SupervisorDeps<To, From> {
  readonly clock: Clock;
  readonly host: ChildHost;
  readonly restart: BackoffOptions;
  /** Adds jitter to the restart delays. */
  readonly random?: Prng;
  /**
   * If a child ran at least this long before it failed, the restart delay returns to its shortest
   * value. The default is `restart.maxMs`.
   */
  readonly steadyMs?: Millis;
  readonly watchdog?: Watchdog;
  readonly onStart?: (child: Child<To, From>) => void;
  readonly onMessage: (message: From, child: Child<To, From>) => void;
  /** The child has exited or could not be started, and a restart is scheduled. */
  readonly onFailure: (reason: string, restartInMs: Millis) => void;
}

export class Supervisor<To, From> {
  readonly #deps: SupervisorDeps<To, From>;
  readonly #backoff: Backoff;
  #child: Child<To, From> | null = null;
  /** The next start, or the watchdog's next tick. */
  #timer: Timer | null = null;
  #starts = 0;
  #startedAt: Millis = 0;
  #silentMs: Millis = 0;
  #hasSpoken = false;

  constructor(deps: SupervisorDeps<To, From>) {
    this.#deps = deps;
    this.#backoff = new Backoff(deps.restart, deps.random);
  }

  get child(): Child<To, From> | null {
    return this.#child;
  }

  /** How often the child was started, including attempts that failed. */
  get starts(): number {
    return this.#starts;
  }

  /** Starts the child now. Returns false if it is already running or scheduled. */
  start(): boolean {
    if (this.#child !== null || this.#timer !== null) return false;
    this.#spawn();
    return true;
  }

  /**
   * Schedules a start, in place of any that is already scheduled. Does nothing while a child runs.
   */
  startAfter(delayMs: Millis): void {
    if (this.#child === null) this.#setTimer(delayMs, () => this.#spawn());
  }

  /** The message is dropped while there is no child. */
  send(message: To): void {
    this.#child?.send(message);
  }

  /** Stops supervising, and returns the child for the caller to end. */
  release(): Child<To, From> | null {
    const child = this.#child;
    this.#timer?.cancel();
    this.#timer = null;
    this.#child = null;
    return child;
  }

  /** Treats the child as failed, and schedules the restart without waiting for it to exit. */
  fail(reason: string): void {
    const { clock, restart, steadyMs = restart.maxMs, onFailure } = this.#deps;
    const hadChild = this.release() !== null;
    if (hadChild && clock.now() - this.#startedAt >= steadyMs) this.#backoff.reset();
    const delayMs = this.#backoff.next();
    this.startAfter(delayMs);
    onFailure(reason, delayMs);
  }

  /** Runs the watchdog's `onTick` now, and schedules the next tick. */
  tick(): void {
    const { watchdog, host } = this.#deps;
    const child = this.#child;
    if (watchdog === undefined || child === null) return;
    const tickMs = watchdog.tickMs();
    this.#setTimer(tickMs, () => {
      this.#silentMs += tickMs;
      const isHung = this.#hasSpoken
        ? this.#silentMs > watchdog.limitMs
        : this.#silentMs >= START_LIMIT_MS && host.isPatient !== true;
      if (!isHung) return this.tick();
      watchdog.onHang?.(child.pid);
      child.kill();
    });
    watchdog.onTick?.(this.#silentMs);
  }

  #spawn(): void {
    const { clock, host, onStart, onMessage } = this.#deps;
    this.#starts++;
    let child: Child<To, From>;
    try {
      child = spawn(host);
    } catch (error) {
      this.fail(`could not be started: ${describeError(error)}`);
      return;
    }
    this.#child = child;
    this.#startedAt = clock.now();
    this.#silentMs = 0;
    this.#hasSpoken = false;
    child.onMessage((message) => {
      if (child !== this.#child) return;
      this.#silentMs = 0;
      this.#hasSpoken = true;
      onMessage(message, child);
    });
    child.onExit((reason) => {
      if (child === this.#child) this.fail(reason);
    });
    onStart?.(child);
    this.tick();
  }

  #setTimer(delayMs: Millis, action: () => void): void {
    this.#timer?.cancel();
    this.#timer = this.#deps.clock.after(delayMs, action);
  }
}
