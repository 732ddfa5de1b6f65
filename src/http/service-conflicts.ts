/** Derives the Service VIPs' part of the conflict metrics from this host's alarms. */
import type { Alarm } from '../base/alarm.ts';

const conflictCodes: readonly string[] = ['service-vip-conflict', 'service-vip-answered-twice'];

/** Invariant: `#total` is the number of times that an entry has been added to `#current`. */
export class ServiceConflicts {
  readonly #alarms: () => readonly Alarm<string>[];
  /** The code and subject of each conflict at the last count. */
  #current: ReadonlySet<string> = new Set();
  #total = 0;

  constructor(alarms: () => readonly Alarm<string>[]) {
    this.#alarms = alarms;
  }

  /**
   * The number of conflicts so far. A conflict is counted only if its alarm is raised during a
   * call, so call this periodically, and not only when Prometheus scrapes.
   */
  count(): number {
    const conflicts = this.#alarms().filter(({ code }) => conflictCodes.includes(code));
    const current = new Set(conflicts.map(({ code, subject }) => `${code} ${subject}`));
    this.#total += current.difference(this.#current).size;
    this.#current = current;
    return this.#total;
  }

  isContested(): boolean {
    this.count();
    return this.#current.size > 0;
  }
}
