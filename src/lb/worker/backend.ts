/** A worker's record of one backend: its configuration, health and connections. */
import { defined } from '../../base/assert.ts';
import type { Millis, Timer } from '../../base/clock.ts';
import {
  type Health,
  type HealthState,
  healthStates,
  type LateAnswer,
  type Member,
  UNKNOWN,
} from '../health/health.ts';
import type { DesiredBackend } from '../ports.ts';
import type { BackendReport, BackendVerdict } from './protocol.ts';

/**
 * A record stands for one server, which is identified by its address and port. Its name can pass to
 * another server, as when a DNS name gains an address that sorts first. The record is then renamed,
 * so that its health and its connections stay with the server.
 */
export interface Backend {
  /** The name by which the proxy knows this server. It does not change. */
  readonly id: string;
  name: string;
  readonly address: string;
  readonly port: number;
  desired: DesiredBackend;
  health: Health;
  /** Derived from the health of all backends. */
  healthState: HealthState;
  sinceWallMs: number;
  connections: number;
  totalConnections: number;
  /** The next probe, while none is running. */
  timer: Timer | null;
  /** The running probe. */
  probe: AbortController | null;
  /**
   * The response that is still awaited from an earlier probe that timed out. At most one is
   * awaited.
   */
  late: LateAnswer | null;
  /** When the last probe began. */
  probedAt: Millis;
  /** When its host last refused a probe after a silence that was long enough for a reboot. */
  rebootedAt: Millis;
  /** Set once the backend has left the frontend, if it is probed for a while longer. */
  checkedUntil: Millis | null;
}

export function newBackend(desired: DesiredBackend, nowWallMs: number, id = desired.name): Backend {
  const { name, address, port } = desired;
  const [healthState] = healthStates([{ draining: takesNothing(desired), health: UNKNOWN }]);
  return {
    id,
    name,
    address,
    port,
    desired,
    health: UNKNOWN,
    healthState: defined(healthState, 'the standing of a new backend'),
    sinceWallMs: nowWallMs,
    connections: 0,
    totalConnections: 0,
    timer: null,
    probe: null,
    late: null,
    probedAt: Number.NEGATIVE_INFINITY,
    rebootedAt: Number.NEGATIVE_INFINITY,
    checkedUntil: null,
  };
}

export function sameEndpoint(
  backend: Backend,
  { address, port }: Pick<DesiredBackend, 'address' | 'port'>,
): boolean {
  return backend.address === address && backend.port === port;
}

/** Weight 0 is another way to say draining, whatever the scheduler. */
function takesNothing(desired: DesiredBackend): boolean {
  return desired.draining || desired.weight <= 0;
}

export function memberOf({ desired, health }: Backend): Member {
  return { draining: takesNothing(desired), health };
}

export function viewOf(backend: Backend): BackendReport {
  const { failingChecks = [], tier, cannotProbe, certificate } = backend.health;
  const { bypassed, resetting, standby, badCertificate, lastResort } = backend.healthState;
  return {
    name: backend.name,
    address: backend.address,
    port: backend.port,
    weight: backend.desired.weight,
    state: backend.healthState.state,
    sinceWallMs: backend.sinceWallMs,
    reason: backend.healthState.reason,
    connections: backend.connections,
    totalConnections: backend.totalConnections,
    judged: backend.health.verdict !== 'unknown',
    gone: backend.health.gone,
    refuses: backend.health.refuses,
    ...(backend.health.silent === true && { silent: true }),
    ...(failingChecks.length > 0 && { failingChecks }),
    ...(tier === 'unauthorized' && { unauthorized: true }),
    ...(cannotProbe === true && { cannotProbe }),
    ...(badCertificate === true && { badCertificate }),
    ...(certificate && { certExpires: certificate.expires }),
    ...(bypassed === true && { bypassed }),
    ...(standby === true && { standby }),
    ...(lastResort === true && { lastResort }),
    ...(resetting === true && { resetting }),
  };
}

export function verdictOf({ name, address, port, health, sinceWallMs }: Backend): BackendVerdict {
  return { name, address, port, health, sinceWallMs };
}
