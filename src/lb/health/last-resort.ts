/** Keeps a frontend serving when a health check of another port fails everywhere. Pure. */
import type { HealthCheck } from '../ports.ts';
import type { Backend } from '../worker/backend.ts';
import type { HealthState } from './health.ts';

/**
 * A refused check normally shows that a backend would refuse clients too. A check of another port
 * does not show that: RKE2 serves port 9345 while no API server answers the check on port 6443. So
 * if no backend is usable, those whose host refuses the check get the connections. They stay
 * `down`, because it is not known whether they serve. A host that does not answer gets none.
 *
 * @param healthStates the states of the same backends, judged by health alone
 */
export function withLastResort(
  backends: readonly Pick<Backend, 'port' | 'health'>[],
  healthStates: readonly HealthState[],
  check: Pick<HealthCheck, 'port'>,
): readonly HealthState[] {
  if (check.port === undefined || healthStates.some(({ usable }) => usable)) return healthStates;
  // A backend without a first result may yet pass.
  if (backends.some(({ health }) => health.verdict === 'unknown')) return healthStates;
  return healthStates.map((healthState, index) => {
    const backend = backends[index];
    const isRefused = backend?.health.refuses === true && backend.port !== check.port;
    if (!isRefused || healthState.state !== 'down') return healthState;
    const reason = `${healthState.reason}; gets connections because no backend passes the check`;
    return { ...healthState, usable: true, lastResort: true, reason };
  });
}
