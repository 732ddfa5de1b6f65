/** The operations behind the Service probe and `holdfast service check`. */
import type { NodeId } from '../raft/types.ts';
import type { ServiceProblem } from './kubernetes.ts';

export const MAX_PROBES_PER_REQUEST = 1_024;

export interface Probe {
  /**
   * The kind of probe:
   * - `syn`: sends a SYN for the VIP to the target's MAC address.
   * - `arp`: resolves the VIP by ARP or NDP.
   * - `neighbor`: resolves the target's own address on the VIP's link.
   * - `held`: sends nothing. The outcome is `answered` if the probing member holds the VIP.
   * - `foreign`: looks for a host, including the probing one, that already answers for a pool's
   *   unallocated address.
   * - `configured`: sends nothing. The outcome is `answered` if an interface of the probing member
   *   has the address.
   *
   * Neither `foreign` nor `configured` is ever mixed with another kind in one request.
   */
  readonly kind: string;
  /** A Service VIP. */
  readonly address: string;
  /** One of its TCP ports, or 0. */
  readonly port: number;
  readonly target: NodeId;
}

/**
 * - `refused`: a reset came back, so the node forwards but the pod does not listen.
 * - `relayed`: the holder answered in place of the target, which may just have routed the SYN.
 * - `unknown`: the probe could not be sent, or its reply says nothing about the target.
 */
export const probeOutcomes = ['answered', 'refused', 'relayed', 'silent', 'unknown'] as const;

export type ProbeOutcome = (typeof probeOutcomes)[number];

export interface ProbeRequest {
  readonly probes: readonly Probe[];
}

export interface ProbeReply {
  /** A {@link ProbeOutcome} for each probe. */
  readonly outcomes: readonly string[];
  /**
   * For each probe, the field `mac` or `configured` of an {@link Answerer}, depending on the
   * probe's kind.
   */
  readonly details: readonly string[];
}

/** The host that answers ARP or NDP for an address. */
export interface Answerer {
  /** The answering host's MAC. It is empty if the member that ran the probe sent no valid one. */
  readonly mac: string;
  /** The member or Node that has this MAC. */
  readonly host?: string;
  /**
   * Set if the answering member has the address on an interface. It is the prefix length and the
   * interface, such as `32 dev eth0`. If the interface has no other address, it is the constant
   * `ONLY_ADDRESS` (base/only-address.ts) instead.
   */
  readonly configured?: string;
}

/** `unknown`: no member can probe the address. */
export type AddressReply = Answerer | 'silent' | 'unknown';

/**
 * A Service can ask for egress, which lets its pods connect out from its VIP. These are the values
 * of `reason` in the Kubernetes Events that report a problem with that.
 */
export const egressReasons = [
  'EgressNotApplied',
  'EgressBypassed',
  'EgressPodsNotCovered',
  'EgressUnverified',
  'EgressUncertain',
] as const;

export type EgressReason = (typeof egressReasons)[number];

export interface PodSource {
  readonly name: string;
  /**
   * The VIP that is the source address of the pod's outgoing connections. Null if they keep the
   * source address that the CNI gives them.
   */
  readonly source: string | null;
  readonly reason: string;
}

export interface EgressDescription {
  /** The VIP. */
  readonly address: string;
  readonly problem: { readonly reason: EgressReason; readonly message: string } | null;
  readonly pods: readonly PodSource[];
}

export interface ServiceDescription {
  /** `namespace/name`. */
  readonly key: string;
  readonly isManaged: boolean;
  readonly problem: ServiceProblem | null;
  readonly hasSourceRanges: boolean;
  /** Names its ports beyond the limit of an address. */
  readonly excessPorts?: string;
  /** The address types, such as `IPv4`, of its ready endpoints. */
  readonly readyTypes: readonly string[];
  /** The nodes of its ready endpoints. */
  readonly readyNodes?: readonly string[];
  /** The nodes in `readyNodes` that run no member. */
  readonly nonMemberNodes?: readonly string[];
  /** The Nodes that are not ready, and have one of its endpoints that are not ready either. */
  readonly downNodes?: readonly string[];
  /** On k3s and RKE2, the units that a hint names in place of the kubelet. */
  readonly units?: string | undefined;
  /** The member whose node has all of its ready endpoints. */
  readonly soleMember?: NodeId | undefined;
  /** Absent unless the Service asks that its pods connect out from its VIP. */
  readonly egress?: readonly EgressDescription[];
}

export interface CheckStep {
  readonly step:
    | 'pool'
    | 'address'
    | 'holder'
    | 'arp'
    | 'service-proxy'
    | 'endpoints'
    | 'nodes'
    | 'routes'
    | 'network'
    | 'egress'
    | 'data-ports'
    | 'return-route';
  /** The VIP; null for a step that concerns the whole Service. */
  readonly address: string | null;
  readonly status: 'ok' | 'warn' | 'fail' | 'skipped';
  readonly message: string;
  /** The remedy. */
  readonly hint: string | null;
}

export interface ServiceCheck {
  readonly apiVersion: 'holdfast/v1';
  /** `namespace/name`. */
  readonly service: string;
  readonly verdict: 'ok' | 'warn' | 'fail';
  readonly firstFailure: CheckStep | null;
  readonly steps: readonly CheckStep[];
}

export interface ServiceProbeOperations {
  /** The leader calls this on a member to have that member run the probes. */
  probeServices(request: ProbeRequest): Promise<ProbeReply>;
  /** `name` is `namespace/name`, a name that only one namespace has, or a VIP. */
  checkService(request: { readonly name: string }): Promise<ServiceCheck>;
}
