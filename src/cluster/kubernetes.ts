/** The operations behind `holdfast kubernetes`. */
import type { AvoidanceOperations, Kubelet, MemberKubelet } from './avoidance.ts';
import type { Discovery, KubernetesSettings } from './state/kubernetes.ts';

/** Holdfast's tokens for the Kubernetes API. They are issued, renewed and fetched together. */
export interface KubernetesTokens {
  /** The token of the Service controller. */
  readonly token: string;
  /**
   * The token of the health checks, if the API servers refuse anonymous requests. It exists since
   * state format 10.
   */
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
  readonly name: string;
  readonly yes: boolean;
}

export interface ReleasedPool {
  /** The Services that had addresses of the pool, as `namespace/name`. */
  readonly services: readonly string[];
}

export interface ServiceProblem {
  /** `namespace/name`. */
  readonly service: string;
  /** The `reason` field of the Kubernetes Event that reports the problem. */
  readonly reason: string;
  readonly message: string;
}

export type { Kubelet };

export interface DeadNodeReport {
  readonly name: string;
  readonly markedPods: number;
  /**
   * How many of the dead node's pods were not marked as not ready, for the safety reason in
   * `keptBecause`.
   */
  readonly keptPods: number;
  readonly keptBecause: 'last-endpoints' | 'most-nodes' | null;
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
  /** The Services that are left to other load balancers, if any are. Absent up to 0.9.0. */
  readonly otherBalancers?: {
    readonly names: readonly string[];
    /** The members and Nodes that answer for those Services' addresses. Absent up to 0.10.0. */
    readonly hosts?: readonly string[];
    readonly services: number;
  };
  /** Present only with `--mark-dead-pods`. */
  readonly deadNodes?: readonly DeadNodeReport[];
  /**
   * The first 100 Nodes that run no member, so that Holdfast would not notice their death. Absent
   * up to 0.8.0.
   */
  readonly nodesWithoutMember?: readonly string[];
  /** The Nodes whose drain is waiting. Present only with `--hold-drain`. */
  readonly heldDrains?: readonly string[];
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
  /** Absent if the leader is older than 0.7.0. */
  readonly avoidsDeadNodes?: boolean;
  /** The kubelets of the members' Nodes. Absent if the leader is 0.8.0 or older. */
  readonly kubelets?: readonly MemberKubelet[];
  /** The health checks have a token. Absent if the leader is an older version. */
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
