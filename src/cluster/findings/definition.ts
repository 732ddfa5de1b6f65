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
  /**
   * `host`: the finding is about the member that reports it. `cluster`: it is about the cluster as
   * a whole, so several members may report the same finding.
   */
  readonly scope: 'host' | 'cluster';
  /**
   * Whether a member that detects this finding passes it on, so that the other members show it in
   * their `status` too. With `any`, every member passes it on, and with `leader`, only the leader
   * does. Omit this if every member can detect the problem by itself, or if no client is affected.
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
 * A caveat for remedies that blame a host outside the cluster for using a VIP. The blame can be
 * wrong: if the reporting host was restored from a backup made before the rightful holder joined,
 * it does not know that the holder is a member.
 */
export const unlessRolledBack =
  'but if that host has joined this cluster, the reporting host may have been rolled back, as to ' +
  'a VM snapshot, so stop its agent instead';

export const listPods = '`kubectl get pods -A -o wide -l app.kubernetes.io/name=holdfast`';

export const readLog: Definition['remedy'] = {
  systemd: 'see `journalctl -u holdfast` on {host}',
  pod: 'see `kubectl logs` of the Holdfast pod on {host}',
};
