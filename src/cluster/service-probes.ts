/** The operations behind the Service probe and `holdfast service check`. */
import type { NodeId } from '../raft/types.ts';
import type { ServiceProblem } from './kubernetes.ts';

export const MAX_PROBES_PER_REQUEST = 1_024;

export interface Probe {
  /**
   * - `syn`: sends a SYN for the VIP to the target's MAC address.
   * - `arp`: resolves the VIP by ARP or NDP.
   * - `neighbor`: resolves the target's own address on the VIP's link.
   * - `held`: sends nothing, and is answered if the member that runs it holds the VIP.
   * - `foreign`: resolves a pool's address that is not allocated yet, on the prober's own host too.
   *   A request with this kind has no other. Members up to 0.9.0 reply `unknown`.
   * - `configured`: sends nothing, and is answered if an interface of the member has the address.
   *   A request with this kind has no other. Members up to 0.10.0 reply `unknown`.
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
 * - `unknown`: the probe could not be sent.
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
   * probe's kind. Members up to 0.10.0 send an empty list.
   */
  readonly details: readonly string[];
}

/** The host that answers ARP or NDP for an address. */
export interface Answerer {
  /** Empty if a member of 0.10.0 has probed. */
  readonly mac: string;
  /** The member or Node that has this MAC. */
  readonly host?: string;
  /**
   * If that member has the address: its prefix length and interface, as `32 dev eth0`, or
   * `ONLY_ADDRESS` (base/only-address.ts) if that interface has no other.
   */
  readonly configured?: string;
}

/** `unknown`: no member can probe the address. */
export type AddressReply = Answerer | 'silent' | 'unknown';

/**
 * The values of `reason` in the Kubernetes Events that report a problem with a Service's egress,
 * which lets its pods connect out from its VIP.
 */
export const egressReasons = [
  'EgressNotApplied',
  'EgressBypassed',
  'EgressPodsNotCovered',
  'EgressUnverified',
] as const;

export type EgressReason = (typeof egressReasons)[number];

export interface PodSource {
  readonly name: string;
  /** The VIP from which it connects out; null if it keeps the source that its CNI gives it. */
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
  /** The address types, such as `IPv4`, of its ready endpoints. */
  readonly readyTypes: readonly string[];
  /** The nodes of its ready endpoints. */
  readonly readyNodes?: readonly string[];
  /** The nodes in `readyNodes` that run no member. */
  readonly nonMemberNodes?: readonly string[];
  /** The member whose node has all of its ready endpoints. */
  readonly soleMember?: NodeId | undefined;
  /** Absent unless it asks for egress. */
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
  /** For the leader: runs probes from this member. */
  probeServices(request: ProbeRequest): Promise<ProbeReply>;
  /** `name` is `namespace/name`, a name that only one namespace has, or a VIP. */
  checkService(request: { readonly name: string }): Promise<ServiceCheck>;
}
