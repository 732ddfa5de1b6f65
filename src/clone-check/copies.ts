/** Warns of hosts that were started from a copy of a member's disk. */
import type { Alarm } from '../base/alarm.ts';
import type { Clock, Millis } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';

/**
 * How long a warning is kept. A copy that keeps restarting reports itself again within this time.
 */
const KEPT_MS: Millis = 600_000;

export class Copies {
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #until = new Map<string, Millis>();

  constructor(clock: Clock, log: Logger) {
    this.#clock = clock;
    this.#log = log;
  }

  /** @param member the name of the copied member */
  note(member: string, where: string): void {
    const warning = `a copy of ${member} was started at ${where} and is excluded`;
    if (!this.#until.has(warning)) this.#log.warn('cluster.copy', { why: warning });
    this.#until.set(warning, this.#clock.now() + KEPT_MS);
  }

  /** Warnings for `status`. */
  list(): readonly Alarm<'member-copied'>[] {
    const now = this.#clock.now();
    for (const [warning, until] of this.#until) if (until <= now) this.#until.delete(warning);
    return [...this.#until.keys()].map((message) => ({
      code: 'member-copied',
      subject: message,
      message,
    }));
  }
}
