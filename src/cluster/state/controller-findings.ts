/**
 * Problems that only the leader's controller can see, because it watches Kubernetes. They are
 * replicated so that `status` can show them on every member.
 */

export interface ControllerFinding {
  /** `namespace/name` of a Service, or the kind and name of a resource. */
  readonly subject: string;
  readonly message: string;
}

export interface FindingList {
  readonly count: number;
  /**
   * The first few findings. The rest are only counted in `count`, to keep the replicated state
   * small.
   */
  readonly first: readonly ControllerFinding[];
}

/** An unreachable Node whose pods still count as ready endpoints. */
export interface DeadEndpoints {
  readonly node: string;
  /** How many Service VIPs send traffic to them. */
  readonly count: number;
  /** The first few of those VIPs. */
  readonly addresses: readonly string[];
  /** Whether new connections are steered away from the Node's pods. */
  readonly avoidance?: {
    /** Why some nodes still send new connections to those pods; empty if none does. */
    readonly problem: string;
    /**
     * How many Services keep using those pods, because they have session affinity or no other
     * endpoint.
     */
    readonly keptServices: number;
    /** Whether the Helm chart sets the controller's options. */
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

/**
 * How Services use a control-plane VIP. These are the fields of a Service VIP's allocation that
 * also make sense for that kind of VIP.
 */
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
  /** Services that cannot get their first address, or the other one that they now request. */
  readonly pending: FindingList;
  /** Services that had an address, and cannot get one now. */
  readonly lost: FindingList;
  /** AddressPools and BGPPeers whose latest version is not in effect. */
  readonly refused: FindingList;
  /**
   * For each pool, how many of its addresses no Service can get, because they belong to hosts or
   * are control-plane VIPs. Pools without such addresses are not listed.
   */
  readonly reserved: readonly { readonly pool: string; readonly count: number }[];
  /** The unreachable Nodes that still have ready endpoints. Absent if there are none. */
  readonly deadEndpoints?: readonly DeadEndpoints[];
  /** Set if Kubernetes has Nodes, but no Holdfast member runs on any of them. */
  readonly noMemberIsNode?: true;
  /** The Services that share a control-plane VIP. Absent if there are none. */
  readonly vipServices?: VipServices;
  /**
   * Set if kube-proxy was seen in IPVS mode. The value is the `id` that the connection to
   * Kubernetes had at that time. Each `holdfast kubernetes set` changes that ID, so the finding
   * does not carry over to a new connection.
   */
  readonly ipvsSeenBy?: string;
}

const none: FindingList = { count: 0, first: [] };

export const noFindings: ControllerFindings = {
  pending: none,
  lost: none,
  refused: none,
  reserved: [],
};
