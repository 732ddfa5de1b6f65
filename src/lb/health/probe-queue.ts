/**
 * Limits the rate of a large spec's health checks. Waiting TCP checks of the same server share one
 * connection. A check's timeout starts when it leaves the queue, so waiting never fails a backend.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { HealthCheck } from '../ports.ts';
import type { ProbeResult } from './health.ts';
import type { Prober } from './probe.ts';

/**
 * The limits of one batch: it opens at most `PROBES_MAX` connections, and completes at most
 * `CHECKS_MAX` checks. The second limit is needed because many checks can share one connection, and
 * handling each check's result takes time too.
 */
const PROBES_MAX = 50;
const CHECKS_MAX = 320;
const BATCH_EVERY_MS: Millis = 100;
const CANCELLED: ProbeResult = { acceptsTcp: false, healthy: false, reason: 'cancelled' };

interface Check {
  /** Equal for checks that can share a probe. */
  readonly key: string | symbol;
  readonly signal: AbortSignal;
  readonly run: () => Promise<ProbeResult>;
  readonly resolve: (result: ProbeResult | Promise<ProbeResult>) => void;
}

export class ProbeQueue {
  readonly #clock: Clock;
  /** In order of arrival. */
  readonly #waiting = new Set<Check>();
  #timer: Timer | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  wrap(check: HealthCheck, prober: Prober): Prober {
    // Only TCP checks share a probe. The result of an HTTP probe refers to its open connection,
    // which belongs to one frontend.
    const isShared = check.type === 'tcp';
    const settings = `${check.timeoutMs} ${check.port} ${check.proxyHeader}`;
    return (target, signal, way) => {
      const key = isShared ? `${target.address} ${target.port} ${settings}` : Symbol();
      const run = () => prober(target, isShared ? new AbortController().signal : signal, way);
      this.#schedule();
      return new Promise((resolve) => this.#waiting.add({ key, signal, run, resolve }));
    };
  }

  #schedule(): void {
    this.#timer ??= this.#clock.after(BATCH_EVERY_MS, () => this.#runBatch());
  }

  #runBatch(): void {
    this.#timer = null;
    const probes = new Map<Check['key'], Promise<ProbeResult>>();
    let checks = 0;
    for (const check of this.#waiting) {
      if (check.signal.aborted) check.resolve(CANCELLED);
      else if (probes.size === PROBES_MAX && !probes.has(check.key)) continue;
      else {
        const result = probes.get(check.key) ?? check.run();
        probes.set(check.key, result);
        check.resolve(result);
        checks++;
      }
      this.#waiting.delete(check);
      if (checks === CHECKS_MAX) break;
    }
    if (this.#waiting.size > 0) this.#schedule();
  }
}
