/**
 * Resets the connections of broken backends in batches, so that their clients do not all reconnect
 * to the healthy ones at once.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { FrontendReport } from '../worker/protocol.ts';

export const RESET_BATCH = 100;
export const RESET_EVERY_MS: Millis = 500;
/**
 * The delay after a batch that found no connection to reset. Listing connections is too expensive
 * to repeat every `RESET_EVERY_MS`.
 */
const RECHECK_MS: Millis = 10_000;

export interface ResetsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Resets up to `limit` connections on any data path; resolves with how many. */
  readonly reset: (frontend: string, backend: string, limit: number) => Promise<number>;
}

interface Job {
  readonly frontend: string;
  readonly backend: string;
  readonly reason: string;
  timer: Timer | null;
}

export class Resets {
  readonly #deps: ResetsDeps;
  readonly #jobs = new Map<string, Job>();

  constructor(deps: ResetsDeps) {
    this.#deps = deps;
  }

  /**
   * Starts resetting the connections of each backend that `reports` show as `resetting`, and stops
   * doing so for all other backends.
   */
  follow(reports: readonly Pick<FrontendReport, 'name' | 'backends'>[]): void {
    const stale = new Set(this.#jobs.keys());
    for (const { name: frontend, backends } of reports) {
      for (const { name: backend, reason, resetting } of backends) {
        if (resetting !== true) continue;
        const key = `${frontend} ${backend}`;
        if (stale.delete(key)) continue;
        const job = { frontend, backend, reason, timer: null };
        this.#jobs.set(key, job);
        void this.#run(key, job);
      }
    }
    for (const key of stale) {
      this.#jobs.get(key)?.timer?.cancel();
      this.#jobs.delete(key);
    }
  }

  async #run(key: string, job: Job): Promise<void> {
    const { clock, log, reset } = this.#deps;
    const { frontend, backend, reason } = job;
    const connections = await reset(frontend, backend, RESET_BATCH).catch((error: unknown) => {
      log.warn('lb.connections-kept', { frontend, backend, reason: describeError(error) });
      return 0;
    });
    if (connections > 0)
      log.info('lb.connections-reset', { frontend, backend, connections, reason });
    if (this.#jobs.get(key) !== job) return;
    const delayMs = connections > 0 ? RESET_EVERY_MS : RECHECK_MS;
    job.timer = clock.after(delayMs, () => void this.#run(key, job));
  }
}
