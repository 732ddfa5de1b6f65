/**
 * Reports members that become unreachable or return. A quick reconnect produces no event, and a
 * host that reaches no member reports one event rather than one per member.
 */
import type { Millis } from '../../base/clock.ts';
import type { Noted } from './members.ts';

/** Consecutive checks that must find a member unreachable. */
const CHECKS = 3;

interface Absence {
  readonly since: Millis;
  checks: number;
  isReported: boolean;
}

export class Contacts {
  readonly #away = new Map<string, Absence>();
  #cutOffSince: Millis | null = null;

  /** @param reached whether each other member is reachable, by name */
  check(reached: ReadonlyMap<string, boolean>, now: Millis): readonly Noted[] {
    for (const name of this.#away.keys()) if (!reached.has(name)) this.#away.delete(name);
    const back = this.#note(reached, now);
    const absences = [...this.#away.values()];
    const isCutOff =
      reached.size > 1 &&
      absences.length === reached.size &&
      absences.every(({ checks }) => checks >= CHECKS);
    if (isCutOff) {
      if (this.#cutOffSince !== null) return [];
      this.#cutOffSince = Math.min(...absences.map(({ since }) => since));
      return [{ event: 'member.cut-off', facts: {} }];
    }
    const noted = [...back];
    if (this.#cutOffSince !== null) {
      const forMs = Math.round(now - this.#cutOffSince);
      noted.push({ event: 'member.in-touch', facts: { forMs } });
      this.#cutOffSince = null;
    }
    for (const [name, absence] of this.#away) {
      if (absence.isReported || absence.checks < CHECKS) continue;
      absence.isReported = true;
      noted.push({ event: 'member.unreachable', facts: { name } });
    }
    return noted;
  }

  /**
   * Counts the checks in which each member was unreachable. Returns an event for each member that
   * had been reported as unreachable and is now back.
   */
  #note(reached: ReadonlyMap<string, boolean>, now: Millis): readonly Noted[] {
    const back: Noted[] = [];
    for (const [name, isReached] of reached) {
      const absence = this.#away.get(name);
      if (!isReached) {
        if (absence === undefined)
          this.#away.set(name, { since: now, checks: 1, isReported: false });
        else absence.checks++;
        continue;
      }
      this.#away.delete(name);
      if (absence?.isReported !== true) continue;
      const awayMs = Math.round(now - absence.since);
      back.push({ event: 'member.back', facts: { name, awayMs } });
    }
    return back;
  }
}
