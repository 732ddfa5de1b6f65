/** Keeps backup servers on standby while a primary can take connections. Pure. */
import type { Backend } from '../worker/backend.ts';
import type { Standing } from './health.ts';

/**
 * @param backends in the spec's order, with their previous standings
 * @param standings of the same backends, by health alone
 * @param allBackups use all healthy backups instead of the first
 */
export function withStandby(
  backends: readonly Pick<Backend, 'desired' | 'health' | 'standing'>[],
  standings: readonly Standing[],
  allBackups: boolean,
): readonly Standing[] {
  return standings.map((standing, index) => {
    const backend = backends[index];
    if (backend?.desired.backup !== true || !standing.usable) return standing;
    const isPreceded = backends.some(({ desired, health }, other) => {
      if (desired.backup === true && (allBackups || other >= index)) return false;
      // A backup must not get clients only because its first probe finished first.
      if (health.verdict === 'unknown') return !desired.draining && !backend.standing.usable;
      return standings[other]?.usable === true && standings[other].bypassed !== true;
    });
    if (!isPreceded) return { ...standing, reason: `active backup; ${standing.reason}` };
    const reason = `backup on standby; ${standing.reason}`;
    return { ...standing, usable: false, preferred: false, standby: true, reason };
  });
}
