/**
 * Counters that survive worker restarts: each worker starts at zero, but the totals keep
 * increasing.
 */

import type { ProxyCounters } from './ports.ts';
import { addCounters } from './report.ts';
import { NO_COUNTERS } from './tcp/messages.ts';
import type { FrontendReport } from './worker/protocol.ts';

export class Tally {
  /** The counts of the kernel and of exited workers, by frontend and by backend. */
  readonly #frontends = new Map<string, ProxyCounters>();
  readonly #backends = new Map<string, Map<string, number>>();

  /** Adds the last report of a worker that is gone. */
  fold(reports: Iterable<FrontendReport>): void {
    for (const report of reports) {
      this.#frontends.set(report.name, this.counters(report.name, report));
      for (const { name, totalConnections } of report.backends) {
        if (totalConnections > 0) this.#add(report.name, name, totalConnections);
      }
    }
  }

  /** Adds the connections that a kernel path has forwarded to a backend since the last reading. */
  addKernelConnections(frontend: string, backend: string, connections: number): void {
    const before = this.#frontends.get(frontend) ?? NO_COUNTERS;
    this.#frontends.set(frontend, { ...before, accepted: before.accepted + connections });
    this.#add(frontend, backend, connections);
  }

  #add(frontend: string, backend: string, connections: number): void {
    const totals = this.#backends.get(frontend) ?? new Map<string, number>();
    this.#backends.set(frontend, totals.set(backend, (totals.get(backend) ?? 0) + connections));
  }

  /**
   * A frontend's total counters: those of the kernel and of exited workers, plus the present
   * worker's `report`.
   */
  counters(frontend: string, report: FrontendReport | undefined): ProxyCounters {
    const before = this.#frontends.get(frontend) ?? NO_COUNTERS;
    return addCounters(before, report?.counters ?? NO_COUNTERS);
  }

  /**
   * All connections ever sent to a backend: those of the kernel and of exited workers, plus `now`,
   * the present worker's count.
   */
  connections(frontend: string, backend: string, now: number): number {
    return (this.#backends.get(frontend)?.get(backend) ?? 0) + now;
  }

  has(frontend: string): boolean {
    return this.#frontends.has(frontend);
  }

  /** Forgets the counts of all frontends and backends that are not in this list. */
  keepOnly(frontends: readonly { name: string; backends: readonly { name: string }[] }[]): void {
    if (this.#frontends.size === 0) return;
    const kept = new Map(frontends.map(({ name, backends }) => [name, backends]));
    for (const name of this.#frontends.keys()) if (!kept.has(name)) this.#frontends.delete(name);
    for (const [frontend, totals] of this.#backends) {
      const names = new Set(kept.get(frontend)?.map(({ name }) => name));
      for (const name of totals.keys()) if (!names.has(name)) totals.delete(name);
      if (totals.size === 0) this.#backends.delete(frontend);
    }
  }
}
