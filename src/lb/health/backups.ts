/** Keeps backup servers on standby while a primary can take connections. Pure. */
import type { Backend } from '../worker/backend.ts';
import type { HealthState } from './health.ts';

/**
 * Returns `healthStates` with the backups that are not needed marked as on standby.
 * @param backends in the spec's order, each with its previous `healthState`
 * @param healthStates the new states of the same backends, judged by health alone
 * @param allBackups use all healthy backups instead of the first
 */
export function withStandby(
  backends: readonly Pick<Backend, 'desired' | 'health' | 'healthState'>[],
  healthStates: readonly HealthState[],
  allBackups: boolean,
): readonly HealthState[] {
  return healthStates.map((healthState, index) => {
    const backend = backends[index];
    if (backend?.desired.backup !== true || !healthState.usable) return healthState;
    const isPreceded = backends.some(({ desired, health }, other) => {
      if (desired.backup === true && (allBackups || other >= index)) return false;
      // A backend that ranks before this backup has no probe result yet, and may turn out healthy.
      // So a backup that is not in use stays on standby. It would otherwise get clients only
      // because its own first probe finished first.
      if (health.verdict === 'unknown') return !desired.draining && !backend.healthState.usable;
      return healthStates[other]?.usable === true && healthStates[other].bypassed !== true;
    });
    if (!isPreceded) return { ...healthState, reason: `active backup; ${healthState.reason}` };
    const reason = `backup on standby; ${healthState.reason}`;
    return { ...healthState, usable: false, preferred: false, standby: true, reason };
  });
}
