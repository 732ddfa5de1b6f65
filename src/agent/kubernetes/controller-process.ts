/** Supervises the controller process for one term and one connection, and sends it the state. */
import { fileURLToPath } from 'node:url';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { ControllerReport } from '../../cluster/kubernetes.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import {
  type Change,
  type ControllerConfig,
  type FromController,
  startingReport,
  type ToController,
} from '../../kubernetes/protocol.ts';
import type { WorkerProcess } from '../../lb/ports.ts';
import { createWorkerHost } from '../../linux/process/worker-process.ts';

/** A new leader claims and announces the control-plane VIP first. */
const firstDelayMs: Millis = 300;
const maxDelayMs: Millis = 30_000;
/** The controller reports every second. */
const hungAfterMs: Millis = 60_000;
const nodeFlags = ['--max-old-space-size=160', '--optimize-for-size'];

export interface ControllerProcessDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Null once the controller is to stop. */
  readonly config: () => ControllerConfig | null;
  readonly allocations: () => ReadonlyMap<string, Allocation>;
  readonly commit: (change: Change) => Promise<void>;
}

export class ControllerProcess {
  readonly #deps: ControllerProcessDeps;
  #report = startingReport;
  #child: WorkerProcess | null = null;
  /** Starts the process, or kills it if it hangs. */
  #timer: Timer;
  #delayMs = firstDelayMs;
  #sentAllocations: ReadonlyMap<string, Allocation> = new Map();
  #sentConfig = '';

  constructor(deps: ControllerProcessDeps) {
    this.#deps = deps;
    this.#timer = deps.clock.after(firstDelayMs, () => this.#spawn());
  }

  get report(): ControllerReport {
    return this.#report;
  }

  get pid(): number | null {
    return this.#child?.pid ?? null;
  }

  /** Sends what has changed since the last call. */
  sync(): void {
    const config = this.#child && this.#deps.config();
    if (config === null) return;
    const [sent, allocations] = [this.#sentAllocations, this.#deps.allocations()];
    if (sent !== allocations) {
      const put = [...allocations.values()].filter((each) => sent.get(each.address) !== each);
      const remove = [...sent.keys()].filter((address) => !allocations.has(address));
      this.#send({ kind: 'allocations', put, remove });
      this.#sentAllocations = allocations;
    }
    const text = JSON.stringify(config);
    if (text !== this.#sentConfig) this.#send({ kind: 'config', config });
    this.#sentConfig = text;
  }

  stop(): void {
    this.#timer.cancel();
    this.#child?.kill();
    this.#child = null;
  }

  #send(message: ToController): void {
    this.#child?.send(message);
  }

  #spawn(): void {
    const { clock } = this.#deps;
    const path = import.meta.url.endsWith('.ts') ? '../../kubernetes/main.ts' : './controller.js';
    let child: WorkerProcess;
    try {
      child = createWorkerHost({
        entry: fileURLToPath(new URL(path, import.meta.url)),
        nodeFlags,
      }).spawn();
    } catch (error) {
      this.#restart(`could not be started: ${describeError(error)}`);
      return;
    }
    const startedAt = clock.now();
    this.#child = child;
    this.#sentAllocations = new Map();
    this.#sentConfig = '';
    this.#setTimer(hungAfterMs, () => child.kill());
    child.onMessage((message) => void this.#receive(child, message as FromController));
    child.onExit((reason) => {
      if (child !== this.#child) return;
      if (clock.now() - startedAt > maxDelayMs) this.#delayMs = firstDelayMs;
      this.#restart(reason);
    });
  }

  async #receive(child: WorkerProcess, message: FromController): Promise<void> {
    if (child !== this.#child) return;
    this.#setTimer(hungAfterMs, () => child.kill());
    if (message.kind === 'report') {
      if (message.report.state !== 'starting' || this.#report.error === null)
        this.#setReport(message.report);
      if (this.#sentConfig === '') this.sync();
      return;
    }
    const error = await this.#deps.commit(message.change).then(() => null, describeError);
    if (child !== this.#child) return;
    this.sync();
    this.#send({ kind: 'done', error });
  }

  #restart(reason: string): void {
    this.#child = null;
    this.#setReport({ ...startingReport, state: 'failing', error: `its process ${reason}` });
    this.#setTimer(this.#delayMs, () => this.#spawn());
    this.#delayMs = Math.min(2 * this.#delayMs, maxDelayMs);
  }

  #setTimer(delayMs: Millis, action: () => void): void {
    this.#timer.cancel();
    this.#timer = this.#deps.clock.after(delayMs, action);
  }

  #setReport(report: ControllerReport): void {
    const { log } = this.#deps;
    const { state, error, server } = report;
    if (error !== null && error !== this.#report.error)
      log.warn('kubernetes.controller-failing', { why: error });
    if (state === 'running' && this.#report.state !== state)
      log.info('kubernetes.controller-running', { server });
    this.#report = report;
  }
}
