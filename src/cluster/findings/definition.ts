/** The form of an entry in the catalog of findings, and the phrases that several remedies use. */

/**
 * The verdict that a finding causes. `down`: no VIP is served. `unknown`: this host cannot tell.
 * `degraded`: some clients fail or may fail. `advice` leaves the verdict as it is.
 */
export type Severity = 'down' | 'unknown' | 'degraded' | 'advice';

/** How the agent is run. A remedy names different commands for each platform. */
export type Platform = 'systemd' | 'pod';

export interface Definition {
  readonly severity: Severity;
  /** `host`: it concerns the member that reports it. `cluster`: any member may report the same. */
  readonly scope: 'host' | 'cluster';
  /**
   * Whether the other members also show this finding in their `status`: when `any` member reports
   * it, or only when the `leader` does. Omit it if every member can detect the problem by itself,
   * or if no client is affected.
   */
  readonly sharedBy?: 'any' | 'leader';
  /** What the finding means, as docs/reference/findings.md explains it. */
  readonly meaning: string;
  /** `{subject}` stands for the finding's subject, and `{host}` for the member that reports it. */
  readonly remedy: Readonly<Record<Platform, string>>;
}

export type Definitions = Readonly<Record<string, Definition>>;

/** A remedy that does not depend on how the agent is run. */
export function anywhere(remedy: string): Definition['remedy'] {
  return { systemd: remedy, pod: remedy };
}

/**
 * Added to remedies that blame a non-member for using a VIP. Suppose that the reporting host was
 * restored from a backup made before the rightful holder joined. It then wrongly takes that holder
 * for a non-member.
 */
export const unlessRolledBack =
  'but if that host has joined this cluster, the reporting host may have been rolled back, as to ' +
  'a VM snapshot, so stop its agent instead';

export const listPods = '`kubectl get pods -A -o wide -l app.kubernetes.io/name=holdfast`';

export const readLog: Definition['remedy'] = {
  systemd: 'see `journalctl -u holdfast` on {host}',
  pod: 'see `kubectl logs` of the Holdfast pod on {host}',
};
