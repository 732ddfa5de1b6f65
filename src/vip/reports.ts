/** The status of each VIP on this host: whether it is held, since when, and why. */
import type { Clock, Millis } from '../base/clock.ts';

export interface Report {
  heldHere: boolean;
  sinceWallMs: Millis;
  reason: string;
  /** The number of claims and withdrawals. */
  transitions: number;
}

export class Reports {
  readonly #clock: Pick<Clock, 'wallNow'>;
  readonly #reports = new Map<string, Report>();

  constructor(clock: Pick<Clock, 'wallNow'>) {
    this.#clock = clock;
  }

  keepOnly(addresses: readonly string[]): void {
    const kept = new Set(addresses);
    for (const address of this.#reports.keys()) {
      if (!kept.has(address)) this.#reports.delete(address);
    }
  }

  forget(address: string): void {
    this.#reports.delete(address);
  }

  /** @param reason the initial reason for a VIP that has no report yet */
  of(address: string, reason: string): Report {
    const known = this.#reports.get(address);
    if (known !== undefined) return known;
    const sinceWallMs = this.#clock.wallNow();
    const report = { heldHere: false, sinceWallMs, reason, transitions: 0 };
    this.#reports.set(address, report);
    return report;
  }

  /**
   * Records why a VIP is held or not held, and returns whether that differs from the last reason.
   *
   * @param before stands in for the last reason if the VIP has no report yet
   */
  explain(address: string, reason: string, before: string): boolean {
    const report = this.of(address, before);
    const isChanged = report.reason !== reason;
    report.reason = reason;
    return isChanged;
  }

  /** Records a claim or a withdrawal. */
  changed(address: string, heldHere: boolean, reason: string): void {
    const transitions = (this.#reports.get(address)?.transitions ?? 0) + 1;
    const sinceWallMs = this.#clock.wallNow();
    this.#reports.set(address, { heldHere, sinceWallMs, reason, transitions });
  }
}
