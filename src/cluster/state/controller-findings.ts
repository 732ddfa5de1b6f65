/** What only the controller can see, replicated for the status of every member. Since format 9. */

export interface ControllerFinding {
  /** `namespace/name` of a Service, or the kind and name of a resource. */
  readonly subject: string;
  readonly message: string;
}

export interface FindingList {
  readonly count: number;
  /** Only the first few of `count` are stored, which bounds the replicated state. */
  readonly first: readonly ControllerFinding[];
}

/** An unreachable Node whose pods still count as ready endpoints. */
export interface DeadEndpoints {
  readonly node: string;
  /** How many Service VIPs send traffic to them. */
  readonly count: number;
  /** The first few of those VIPs. */
  readonly addresses: readonly string[];
  /** Whether new connections are steered away from the Node's pods. Since format 11. */
  readonly avoidance?: {
    /** Why some nodes still send new connections to those pods; empty if none does. */
    readonly problem: string;
    /**
     * How many Services keep using those pods, because they have session affinity or no other
     * endpoint.
     */
    readonly keptServices: number;
    /** The Helm chart sets the controller's options. */
    readonly isChart: boolean;
  };
}

/** A port at which a Service should accept a connection from another member. */
export interface VipProbe {
  readonly address: string;
  /** `namespace/name`. */
  readonly service: string;
  readonly port: number;
  /** The ID of the leader on which the probe fails, or empty if it passes. */
  readonly failsOn: string;
}

/** The fields of an allocation that apply to a control-plane VIP. */
interface VipUse {
  readonly address: string;
  readonly pool: string;
  readonly services: readonly {
    readonly key: string;
    readonly uid: string;
    readonly ports: readonly { readonly protocol: string; readonly port: number }[];
  }[];
  readonly sharingKey: string;
  readonly localMembers: readonly string[] | null;
  readonly isIdle?: true;
}

/** The Services on control-plane VIPs (vip-services.ts). */
export interface VipServices {
  readonly vips: readonly VipUse[];
  readonly probes: readonly VipProbe[];
}

export interface ControllerFindings {
  /** Services that cannot get their first address. */
  readonly pending: FindingList;
  /** Services that had an address, and cannot get one now. */
  readonly lost: FindingList;
  /** AddressPools and BGPPeers whose latest version is not in effect. */
  readonly refused: FindingList;
  /** How many addresses of a pool belong to hosts or to VIPs of the spec, if any do. */
  readonly reserved: readonly { readonly pool: string; readonly count: number }[];
  /** Absent rather than empty. Since format 10. */
  readonly deadEndpoints?: readonly DeadEndpoints[];
  /** The cluster has Nodes, but none runs a member. Since format 10. */
  readonly noMemberIsNode?: true;
  /** Absent rather than empty. Since format 10. */
  readonly vipServices?: VipServices;
  /**
   * Set if kube-proxy was seen in IPVS mode. The value is the `id` of the connection to Kubernetes
   * at that time, so that the finding does not carry over to a new connection. Since format 11.
   */
  readonly ipvsSeenBy?: string;
}

export function hasNodeFindings(findings: ControllerFindings | undefined): boolean {
  return (findings?.deadEndpoints ?? findings?.noMemberIsNode) !== undefined;
}

const none: FindingList = { count: 0, first: [] };

export const noFindings: ControllerFindings = {
  pending: none,
  lost: none,
  refused: none,
  reserved: [],
};
