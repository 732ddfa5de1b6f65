/**
 * Rate-limits repeated events, so that something that flaps all night does not evict older history.
 * Each key has a token bucket, and suppressed events are counted.
 */
import type { Millis } from '../base/clock.ts';

export interface BudgetLimits {
  readonly lines: number;
  /** The time to earn one more line. */
  readonly refillMs: Millis;
}

/**
 * The most keys that are tracked, which is more than even a large cluster uses. Beyond it, all keys
 * are forgotten, and start again with a full budget.
 */
const MAX_KEYS = 2_000;

interface Allowance {
  lines: number;
  at: Millis;
  omitted: number;
}

export class Budget {
  readonly #limits: BudgetLimits;
  readonly #allowances = new Map<string, Allowance>();

  constructor(limits: BudgetLimits) {
    this.#limits = limits;
  }

  /**
   * Spends one line of `key`'s budget on an event. Returns how many of the key's events were
   * suppressed since the last recorded one, or null if this event must be suppressed too.
   */
  spend(key: string, now: Millis): number | null {
    const { lines, refillMs } = this.#limits;
    if (!this.#allowances.has(key) && this.#allowances.size >= MAX_KEYS) this.#allowances.clear();
    const allowance = this.#allowances.get(key) ?? { lines, at: now, omitted: 0 };
    this.#allowances.set(key, allowance);
    const refills = Math.floor((now - allowance.at) / refillMs);
    allowance.lines = Math.min(lines, allowance.lines + refills);
    allowance.at = allowance.lines === lines ? now : allowance.at + refills * refillMs;
    if (allowance.lines === 0) {
      allowance.omitted++;
      return null;
    }
    allowance.lines--;
    const { omitted } = allowance;
    allowance.omitted = 0;
    return omitted;
  }
}
