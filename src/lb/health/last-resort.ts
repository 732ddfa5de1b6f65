/**
 * Keeps a frontend serving when a health check of another port fails everywhere. Pure.
 *
 * A refused check normally shows that a backend would refuse clients too. A check of another port
 * does not show that: RKE2 serves port 9345 while no API server answers the check on port 6443. So
 * if no backend is usable, those whose own port accepts a connection get the clients. They stay
 * `down`, because they fail their check.
 */
import type { HealthCheck, Protocol } from '../ports.ts';
import type { Backend } from '../worker/backend.ts';
import type { HealthState } from './health.ts';

interface Checked {
  readonly protocol: Protocol;
  readonly healthCheck: Pick<HealthCheck, 'port'>;
}

/**
 * Whether the probes must connect to the backends' own ports too. They do so only while no backend
 * passes, because a server such as MySQL blocks a host that keeps connecting without a request.
 */
export function needsOwnPorts({ protocol }: Checked, backends: Iterable<Backend>): boolean {
  const passes = ({ health, healthState }: Backend): boolean =>
    health.passed === true && healthState.state !== 'draining';
  return protocol === 'tcp' && ![...backends].some(passes);
}

/** @param healthStates the states of the same backends, judged by health alone */
export function withLastResort(
  backends: readonly Pick<Backend, 'port' | 'health'>[],
  healthStates: readonly HealthState[],
  { protocol, healthCheck }: Checked,
): readonly HealthState[] {
  if (healthCheck.port === undefined || healthStates.some((it) => it.usable)) return healthStates;
  // A backend without a first result may yet pass.
  if (backends.some(({ health }) => health.verdict === 'unknown')) return healthStates;
  return healthStates.map((healthState, index) => {
    const backend = backends[index];
    if (backend === undefined || backend.port === healthCheck.port) return healthState;
    // A UDP port cannot be tested, but a refusal shows that the backend's host is up.
    const mayServe = protocol === 'udp' ? backend.health.refuses : backend.health.ownPortAccepts;
    if (mayServe !== true || healthState.state !== 'down') return healthState;
    const reason = `${healthState.reason}; gets connections because no backend passes the check`;
    return { ...healthState, usable: true, lastResort: true, reason };
  });
}
