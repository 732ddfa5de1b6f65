/** What is said of each VIP on this host: held or not, since when, and why in words. */
import type { Clock, Millis } from '../base/clock.ts';

export interface Report {
  heldHere: boolean;
  sinceWallMs: Millis;
  reason: string;
  /** How often it came or went. */
  transitions: number;
}

export class Reports {
  readonly #clock: Pick<Clock, 'wallNow'>;
  readonly #reports = new Map<string, Report>();

  constructor(clock: Pick<Clock, 'wallNow'>) {
    this.#clock = clock;
  }

  /** Forgets every VIP but these. */
  keepOnly(addresses: readonly string[]): void {
    const kept = new Set(addresses);
    for (const address of this.#reports.keys()) {
      if (!kept.has(address)) this.#reports.delete(address);
    }
  }

  forget(address: string): void {
    this.#reports.delete(address);
  }

  /** @param reason for a VIP of which nothing was said yet */
  of(address: string, reason: string): Report {
    const known = this.#reports.get(address);
    if (known !== undefined) return known;
    const sinceWallMs = this.#clock.wallNow();
    const report = { heldHere: false, sinceWallMs, reason, transitions: 0 };
    this.#reports.set(address, report);
    return report;
  }

  /** Notes why a VIP is in the state that it is in; whether that is news. */
  explain(address: string, reason: string, before: string): boolean {
    const report = this.of(address, before);
    const news = report.reason !== reason;
    report.reason = reason;
    return news;
  }

  /** The VIP came or went. */
  changed(address: string, heldHere: boolean, reason: string): void {
    const transitions = (this.#reports.get(address)?.transitions ?? 0) + 1;
    const sinceWallMs = this.#clock.wallNow();
    this.#reports.set(address, { heldHere, sinceWallMs, reason, transitions });
  }
}
