/** One supervised worker. Its owner sends the configuration again each time a worker starts. */

import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import type { ChildHost } from '../../process/child.ts';
import { Supervisor } from '../../process/supervisor.ts';
import type { FromWorker, ToWorker } from './protocol.ts';

export interface WorkerLinkDeps {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: Logger;
  readonly host: ChildHost;
  /** A worker has started and has no configuration yet. */
  readonly onStart: () => void;
  /** Every message except log lines and replies to pings. */
  readonly onMessage: (message: FromWorker) => void;
  /** The worker is gone, and all its connections with it; another one follows. */
  readonly onLoss: (reason: string) => void;
}

/** A worker that is silent for one whole tick is pinged, and is killed after another. */
const TICK_MS: Millis = 5_000;
/**
 * A worker that is no longer needed is told to exit once it reports no clients. It may have
 * accepted some since that report, and those get this long to finish.
 */
const REST_GRACE_MS: Millis = 60_000;
/** The time that a draining worker gets to exit, in addition to its grace period. */
const EXIT_SLACK_MS: Millis = 1_000;

export class WorkerLink {
  readonly #deps: WorkerLinkDeps;
  readonly #supervisor: Supervisor<ToWorker, FromWorker>;
  #rests = 0;
  #onStopped: (() => void) | null = null;

  constructor(deps: WorkerLinkDeps) {
    const { clock, random, host, log } = deps;
    this.#deps = deps;
    this.#supervisor = new Supervisor({
      clock,
      host,
      random,
      restart: { firstMs: 100, maxMs: 5_000 },
      steadyMs: 10_000,
      watchdog: {
        tickMs: () => TICK_MS,
        limitMs: 2 * TICK_MS,
        onTick: (silentMs) => {
          if (silentMs > TICK_MS) this.send({ kind: 'ping' });
        },
        onHang: (pid) => log.warn('lb.worker-hangs', { pid }),
      },
      onStart: ({ pid }) => {
        log.info('lb.worker-started', { pid });
        deps.onStart();
      },
      onMessage: (message) => this.#receive(message),
      onFailure: (reason, delayMs) => {
        if (this.#onStopped !== null) return this.#onStopped();
        log.warn('lb.worker-lost', { reason, restartInMs: Math.round(delayMs) });
        deps.onLoss(reason);
      },
    });
  }

  /** Workers that were started to replace one that was lost. */
  get restarts(): number {
    return Math.max(0, this.#supervisor.starts - this.#rests - 1);
  }

  /** Spawns the first worker. Returns false if that has already been done. */
  start(): boolean {
    return this.#onStopped === null && this.#supervisor.start();
  }

  /** The message is dropped while there is no worker. */
  send(message: ToWorker): void {
    this.#supervisor.send(message);
  }

  /** Ends a worker that has no clients; {@link start} spawns another one. */
  rest(): void {
    this.send({ kind: 'drain', graceMs: REST_GRACE_MS });
    if (this.#supervisor.release() !== null) this.#rests++;
  }

  /** Lets the worker drain for `graceMs`, and resolves when it has exited. It is not replaced. */
  stop(graceMs: Millis): Promise<void> {
    const { child } = this.#supervisor;
    const kill = this.#deps.clock.after(graceMs + EXIT_SLACK_MS, () => child?.kill());
    return new Promise((resolve) => {
      this.#onStopped = () => {
        this.#supervisor.release();
        kill.cancel();
        resolve();
      };
      if (child === null) this.#onStopped();
      else child.send({ kind: 'drain', graceMs });
    });
  }

  #receive(message: FromWorker): void {
    const { log, onMessage } = this.#deps;
    if (message.kind === 'log') log[message.level](message.event, message.fields);
    // Messages are ignored while the worker stops. A report could otherwise make the owner call
    // `rest`, and `stop` would then never resolve.
    else if (message.kind !== 'pong' && this.#onStopped === null) onMessage(message);
  }
}
