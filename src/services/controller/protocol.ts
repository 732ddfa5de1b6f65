/** Messages between the leader's agent and its controller process. */

import type { AvoidanceReport, DeadNodesView, MemberKubelet } from '../../cluster/avoidance.ts';
import type { ControllerReport, KubernetesTokens } from '../../cluster/kubernetes.ts';
import type { AddressReply, ServiceDescription } from '../../cluster/service-probes.ts';
import type { Resources } from '../../cluster/spec/ownership.ts';
import type { BgpPeerSpec } from '../../cluster/spec/routing.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { ControllerFindings } from '../../cluster/state/controller-findings.ts';
import type { FormerAddress } from '../../cluster/state/former-addresses.ts';
import type {
  Discovery,
  KubernetesConnection,
  MemberNode,
} from '../../cluster/state/kubernetes.ts';
import type { LanRequests, PortMapping } from '../../cluster/state/lan.ts';
import type {
  Allocation,
  EgressFaults,
  ServicePort,
  SetAllocations,
} from '../../cluster/state/services.ts';
import type { UnservedVips } from '../../cluster/status/unserved.ts';
import type { PeerSessions } from '../resources/status.ts';
import type { KnownLease } from './dhcp-pools.ts';

export interface MemberHost {
  readonly id: string;
  readonly name: string;
  readonly address: string;
  /**
   * Whether the member joined as a voter. Its API server is then a backend of the control-plane
   * VIP, even if it has not been discovered through Kubernetes.
   */
  readonly isBackend: boolean;
}

export interface LanView {
  readonly clusterId: string;
  readonly leases: readonly KnownLease[];
  readonly mappings: readonly PortMapping[];
  /** What the controller last requested. */
  readonly requests: LanRequests | null;
}

export interface ResourcesView {
  /** All BGP peers, whether they are defined in the spec or by BGPPeer resources. */
  readonly peers: readonly BgpPeerSpec[];
  readonly sessions: readonly PeerSessions[];
}

export interface ResourcesChange extends Resources {
  readonly type: 'resources';
  /**
   * The BGP passwords, by the peer's name. A peer whose Secret cannot be read is missing here, and
   * keeps its present password.
   */
  readonly passwords: Readonly<Record<string, string>>;
}

/** A control-plane VIP that the spec opens to Services. */
export interface OpenVip {
  readonly address: string;
  /** `namespace/name`. */
  readonly services: readonly string[];
  /** The ports that no Service may have, and what uses each. */
  readonly taken: readonly (ServicePort & { readonly user: string })[];
  /** Another tool still holds this VIP, so Holdfast does not announce it. */
  readonly isParked: boolean;
}

export interface OpenVips {
  readonly vips: readonly OpenVip[];
  readonly holderId: string;
  /**
   * Whether kube-proxy on the holder of these VIPs is in IPVS mode. The mode is recognized by
   * kube-proxy's rules, so this is null while kube-proxy may not have written them yet.
   */
  readonly isIpvsMode: boolean | null;
  /** The Service ports at which other members cannot connect. */
  readonly failing: readonly { readonly address: string; readonly port: number }[];
}

/**
 * The Secret with which the speakers of `holdfast kubernetes add-speakers` join, and what belongs
 * in it.
 */
export interface InvitationView {
  readonly namespace: string;
  readonly name: string;
  readonly facts: { readonly clusterId: string; readonly peers: string; readonly caHash: string };
  readonly renewAtWallMs: number;
  /** The join token to store in the Secret once `renewAtWallMs` has passed. */
  readonly nextToken: string;
}

export interface ControllerConfig {
  readonly connection: KubernetesConnection;
  readonly token: string;
  /** The health checks have a token too, which needs renewal. */
  readonly hasProbeToken?: boolean;
  /**
   * Set if Holdfast runs in a pod. The controller then ignores `token`, and uses the token that
   * Kubernetes mounts in `accountDir`.
   */
  readonly pod?: { readonly accountDir: string } | undefined;
  /** The API servers, in the order in which to try them. */
  readonly servers: readonly { readonly address: string; readonly port: number }[];
  readonly pools: readonly PoolSpec[];
  readonly members: readonly MemberHost[];
  readonly vips: readonly string[];
  /** Absent unless the spec lets Services share one of the control-plane VIPs in `vips`. */
  readonly openVips?: OpenVips | undefined;
  /** Addresses of static backends. */
  readonly backends: readonly string[];
  readonly excludedIds: readonly string[];
  readonly nodeIds: readonly string[];
  readonly notReadyIds?: readonly string[] | undefined;
  readonly memberNodes?: readonly MemberNode[] | undefined;
  readonly findings?: ControllerFindings | undefined;
  /** The newest version of the replicated state's format that all members support. */
  readonly format: number;
  /**
   * The VIPs that their assigned member does not announce at present, because their pool is shared
   * with another cluster and that cluster serves them.
   */
  readonly standingBy?: readonly string[] | undefined;
  /** What the holders report about egress. */
  readonly egressFaults?: EgressFaults | undefined;
  /** The VIPs that `status` reports as failing. */
  readonly unserved?: readonly UnservedVips[] | undefined;
  /** All VIPs are about to be released, because Holdfast is being disconnected. */
  readonly isDisconnecting?: boolean | undefined;
  /**
   * The members on which the control-plane VIP depends at the moment, so that a drain of their
   * Nodes must wait. Absent without `--hold-drain`.
   */
  readonly neededIds?: readonly string[] | undefined;
  /** Absent unless DHCP or UPnP is used. */
  readonly lan?: LanView | undefined;
  readonly resources?: ResourcesView | undefined;
  readonly deadNodes?: DeadNodesView | undefined;
  readonly avoidance?: AvoidanceReport | undefined;
  readonly invitation?: InvitationView | undefined;
}

export interface PoolAddress {
  readonly address: string;
  readonly pool: string;
}

export interface AddressInUse {
  readonly address: string;
  /** Completes a sentence that begins with the address. */
  readonly reason: string;
}

export type Change =
  | SetAllocations
  | ResourcesChange
  | { readonly type: 'lan-requests'; readonly requests: LanRequests }
  | { readonly type: 'discovery'; readonly discovery: Discovery }
  | { readonly type: 'kubelets'; readonly kubelets: readonly MemberKubelet[] }
  /** The encoded endpoint map in base64; null if the map is too large. */
  | { readonly type: 'endpoint-map'; readonly map: string | null }
  | { readonly type: 'speaker-token'; readonly token: string }
  | { readonly type: 'member-nodes'; readonly memberNodes: readonly MemberNode[] }
  | ({ readonly type: 'token' } & KubernetesTokens);

/**
 * The agent sends all allocations before the first `config`. It answers a change with `done` only
 * after it has sent the state that results from that change.
 */
export type ToController =
  | {
      readonly kind: 'allocations';
      readonly put: readonly Allocation[];
      readonly remove: readonly string[];
    }
  /** Changes to the member that each Service VIP is assigned to; null for none. */
  | { readonly kind: 'owners'; readonly owners: readonly (readonly [string, string | null])[] }
  | { readonly kind: 'former'; readonly former: readonly FormerAddress[] }
  | { readonly kind: 'config'; readonly config: ControllerConfig }
  | { readonly kind: 'probed'; readonly id: number; readonly inUse: readonly AddressInUse[] }
  | { readonly kind: 'answers'; readonly id: number; readonly outcomes: readonly AddressReply[] }
  | { readonly kind: 'describe'; readonly id: number; readonly name: string }
  | { readonly kind: 'done'; readonly error: string | null };

/** The agent answers `change` messages in the order in which they were sent. */
export type FromController =
  | { readonly kind: 'change'; readonly change: Change }
  | { readonly kind: 'find-answers'; readonly id: number; readonly addresses: readonly string[] }
  | { readonly kind: 'probe'; readonly id: number; readonly addresses: readonly PoolAddress[] }
  | {
      readonly kind: 'described';
      readonly id: number;
      readonly found: readonly ServiceDescription[] | null;
    }
  /**
   * Sent during a disconnect from Kubernetes, once the status conditions of all Services have
   * stopped saying that they are announced.
   */
  | { readonly kind: 'withdrawn' }
  | { readonly kind: 'report'; readonly report: ControllerReport };

export const startingReport: ControllerReport = {
  state: 'starting',
  error: null,
  server: null,
  tokenExpires: null,
  services: 0,
  problemCount: 0,
  problems: [],
};
