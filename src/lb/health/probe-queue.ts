/**
 * Limits the rate of a large spec's health checks. Waiting TCP checks of the same server share one
 * connection. A check's timeout starts when it leaves the queue, so waiting never fails a backend.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { HealthCheck } from '../ports.ts';
import type { ProbeResult } from './health.ts';
import type { Prober } from './probe.ts';

const BATCH = 50;
const BATCH_EVERY_MS: Millis = 100;
const CANCELLED: ProbeResult = { acceptsTcp: false, healthy: false, reason: 'cancelled' };

interface Job {
  readonly signals: AbortSignal[];
  readonly result: PromiseWithResolvers<ProbeResult>;
  readonly run: () => Promise<ProbeResult>;
}

export class ProbeQueue {
  readonly #clock: Clock;
  /** In order of arrival. */
  readonly #jobs = new Map<string | symbol, Job>();
  #timer: Timer | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  wrap(check: HealthCheck, prober: Prober): Prober {
    // HTTP results refer to open connections, which belong to one frontend.
    const isShared = check.type === 'tcp';
    return (target, signal, way) => {
      const key = isShared ? `${target.address} ${target.port} ${check.timeoutMs}` : Symbol();
      const job: Job = this.#jobs.get(key) ?? {
        signals: [],
        result: Promise.withResolvers(),
        run: () => prober(target, isShared ? new AbortController().signal : signal, way),
      };
      job.signals.push(signal);
      this.#jobs.set(key, job);
      this.#schedule();
      return job.result.promise;
    };
  }

  #schedule(): void {
    this.#timer ??= this.#clock.after(BATCH_EVERY_MS, () => this.#runBatch());
  }

  #runBatch(): void {
    this.#timer = null;
    let started = 0;
    for (const [key, { signals, result, run }] of this.#jobs) {
      this.#jobs.delete(key);
      const isWanted = signals.some(({ aborted }) => !aborted);
      result.resolve(isWanted ? run() : CANCELLED);
      if (isWanted && ++started === BATCH) break;
    }
    if (this.#jobs.size > 0) this.#schedule();
  }
}
