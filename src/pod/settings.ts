/**
 * The settings from a pod's flags. `bootstrap --kubernetes` passes them on to the periodic work
 * that runs beside the agent (companion.ts).
 */
import type { KubernetesSettings } from '../cluster/state/kubernetes.ts';

export const defaultAccountDir = '/var/run/secrets/kubernetes.io/serviceaccount';

export type PodRole = 'voter' | 'speaker';

/** The options of `holdfast kubernetes connect`. */
export type ControllerOptions = Omit<KubernetesSettings, 'server' | 'serverName' | 'caCertificate'>;

export interface PodSettings {
  readonly role: PodRole;
  /** A label selector for the Nodes that run voter pods. */
  readonly voterSelector: string;
  /** The port on which a new member listens. */
  readonly port: number;
  /** The Secret with which speakers join. */
  readonly joinSecret: string;
  /** Contains the ServiceAccount's `token` and `ca.crt`. */
  readonly accountDir: string;
  /** The URL of the Kubernetes API. */
  readonly server: string;
  readonly controller: ControllerOptions;
}
