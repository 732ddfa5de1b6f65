/**
 * Reports the guards, safety mechanisms such as the fences, that this host has lost or regained.
 */
import type { GuardStatus } from '../../cluster/status/document.ts';
import type { Noted } from './members.ts';

export class LostGuards {
  /** Whether each guard is active; null before the first check. */
  #before: ReadonlyMap<string, boolean> | null = null;

  /**
   * Returns the events since the last check. A guard that was missing from the start produces none,
   * and is shown only by `status`.
   */
  check(guards: readonly GuardStatus[]): readonly Noted[] {
    const before = this.#before;
    const problems = new Map<string, string>();
    for (const { name, problem } of guards) if (problem !== null) problems.set(name, problem);
    this.#before = new Map(guards.map(({ name }) => [name, !problems.has(name)]));
    return [...this.#before].flatMap(([guard, isThere]): readonly Noted[] => {
      if ((before?.get(guard) ?? isThere) === isThere) return [];
      if (isThere) return [{ event: 'guard.back', facts: { guard } }];
      return [{ event: 'guard.lost', facts: { guard, reason: problems.get(guard) ?? '' } }];
    });
  }
}
