/** The form of an entry in the catalog of findings, and the phrases that several remedies use. */

/**
 * The verdict that a finding causes. `down`: no VIP is served. `unknown`: this host cannot tell.
 * `degraded`: some clients fail or may fail. `advice` leaves the verdict as it is.
 */
export type Severity = 'down' | 'unknown' | 'degraded' | 'advice';

/** How the agent is run. Each needs its own commands. */
export type Platform = 'systemd' | 'pod';

export interface Definition {
  readonly severity: Severity;
  /** `host`: it concerns the member that reports it. `cluster`: any member may report the same. */
  readonly scope: 'host' | 'cluster';
  /**
   * Whose report the other members repeat. Omit it if every member can find this by itself, or if
   * no client is affected.
   */
  readonly sharedBy?: 'any' | 'leader';
  /** For the reference page. */
  readonly meaning: string;
  /** `{subject}` stands for the finding's subject, and `{host}` for the member that reports it. */
  readonly remedy: Readonly<Record<Platform, string>>;
}

export type Definitions = Readonly<Record<string, Definition>>;

/** A remedy that does not depend on how the agent is run. */
export function anywhere(remedy: string): Definition['remedy'] {
  return { systemd: remedy, pod: remedy };
}

/** A host that was restored to before the rightful holder joined takes it for a non-member. */
export const unlessRolledBack =
  'but if that host has joined this cluster, the reporting host may have been rolled back, as to ' +
  'a VM snapshot, so stop its agent instead';

export const listPods = '`kubectl get pods -A -o wide -l app.kubernetes.io/name=holdfast`';

export const readLog: Definition['remedy'] = {
  systemd: 'see `journalctl -u holdfast` on {host}',
  pod: 'see `kubectl logs` of the Holdfast pod on {host}',
};
