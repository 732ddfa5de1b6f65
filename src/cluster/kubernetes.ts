/** The operations behind `holdfast kubernetes`. */

import type { AvoidanceOperations, MemberKubelet } from './avoidance.ts';
import type { CiliumReport } from './cilium-report.ts';
import type { Discovery, KubernetesSettings } from './state/kubernetes.ts';

/** Holdfast's tokens for the Kubernetes API. They are issued, renewed and fetched together. */
export interface KubernetesTokens {
  /** The token of the Service controller. */
  readonly token: string;
  /** The token with which the health checks query API servers that refuse anonymous requests. */
  readonly probeToken?: string | undefined;
}

export interface ConnectKubernetesRequest extends KubernetesSettings, KubernetesTokens {}

export interface KubernetesTokenRequest {
  readonly nodeId: string;
  readonly hash: string;
}

export interface BgpPasswordRequest {
  readonly nodeId: string;
  readonly version: string;
}

export interface ReleasePoolRequest {
  /** The name of a pool, or one address. */
  readonly name: string;
  readonly yes: boolean;
}

export interface ReleasedPool {
  /** The Services that had addresses of the pool, as `namespace/name`. */
  readonly services: readonly string[];
  /** The addresses whose reservation has ended. */
  readonly reservations: readonly string[];
}

export interface ServiceProblem {
  /** `namespace/name`. */
  readonly service: string;
  /** The `reason` field of the Kubernetes Event that reports the problem. */
  readonly reason: string;
  readonly message: string;
}

export interface DeadNodeReport {
  readonly name: string;
  readonly markedPods: number;
  /**
   * How many of the dead node's pods the controller has left ready, although `--mark-dead-pods` is
   * on. `keptBecause` names the safety rule that kept it from marking them.
   */
  readonly keptPods: number;
  readonly keptBecause: 'last-endpoints' | 'most-nodes' | null;
}

/** A member that matches several Nodes, of which none or more than one is ready. */
export interface AmbiguousMember {
  readonly member: string;
  readonly nodes: readonly string[];
}

export interface ControllerReport {
  readonly state: 'starting' | 'running' | 'failing';
  readonly error: string | null;
  /** URL of the API server in use. */
  readonly server: string | null;
  /** RFC 3339. */
  readonly tokenExpires: string | null;
  readonly services: number;
  readonly problemCount: number;
  /** The first few problems. `problemCount` counts all of them. */
  readonly problems: readonly ServiceProblem[];
  /** The Services that Holdfast leaves to other load balancers. Absent if there are none. */
  readonly otherBalancers?: {
    readonly names: readonly string[];
    /** The members and Nodes that answer for those Services' addresses. */
    readonly hosts?: readonly string[];
    readonly services: number;
  };
  /** Present only with `--mark-dead-pods`. */
  readonly deadNodes?: readonly DeadNodeReport[];
  /** The first 100 Nodes that run no member, so that Holdfast would not notice their death. */
  readonly nodesWithoutMember?: readonly string[];
  /** The Nodes whose `kubectl drain` Holdfast is delaying. Present only with `--hold-drain`. */
  readonly heldDrains?: readonly string[];
  /** The first few. Absent if there are none. */
  readonly ambiguousMembers?: readonly AmbiguousMember[];
  /**
   * The first few Services that have grown past the limit on ports, each with the ports that its
   * VIP drops. Absent if there are none.
   */
  readonly closedPorts?: readonly { readonly service: string; readonly ports: string }[];
  /** Absent in a cluster without Cilium. */
  readonly cilium?: CiliumReport;
}

export interface ConnectedStatus extends Discovery {
  readonly connected: true;
  readonly loadBalancerClass: string;
  readonly isDefault: boolean;
  /**
   * Whether `--mark-dead-pods` is on. This field and `holdsDrains` are absent if the leader's
   * version is too old for them.
   */
  readonly marksDeadPods?: boolean;
  readonly holdsDrains?: boolean;
  readonly avoidsDeadNodes?: boolean;
  /** The kubelets of the members' Nodes. */
  readonly kubelets?: readonly MemberKubelet[];
  /** The health checks have a token. */
  readonly hasProbeToken?: boolean;
  readonly addresses: number;
  readonly controller: ControllerReport & { readonly member: string; readonly pid: number | null };
}

export type KubernetesStatus = { readonly connected: false } | ConnectedStatus;

export interface KubernetesOperations extends AvoidanceOperations {
  connectKubernetes(request: ConnectKubernetesRequest): Promise<void>;
  /** Also frees all Service VIPs. */
  disconnectKubernetes(): Promise<void>;
  /** Stops serving the addresses of a deleted AddressPool. */
  releasePool(request: ReleasePoolRequest): Promise<ReleasedPool>;
  kubernetesStatus(): Promise<KubernetesStatus>;
  /** Returns the tokens that have this hash. Only voters may ask. */
  fetchKubernetesToken(request: KubernetesTokenRequest): Promise<KubernetesTokens>;
  /**
   * Returns a BGP peer's password, which comes from a Kubernetes Secret. Voters may ask, and so may
   * speakers that connect to that peer.
   */
  fetchBgpPassword(request: BgpPasswordRequest): Promise<{ readonly password: string }>;
}
