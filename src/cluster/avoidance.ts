/**
 * The operations with which the members keep new connections away from the endpoints of a dead
 * node. None of this is replicated state. See docs/design/dead-nodes.md.
 */

export interface Target {
  readonly address: string;
  readonly port: number;
}

export type Kubelet = Target;

export interface MemberKubelet extends Kubelet {
  /** The ID of the member that runs on this Node. */
  readonly id: string;
  readonly node: string;
  /**
   * Set if `port` is only a guess, because the kubelet has not reported its port. A refused
   * connection then says nothing about the node.
   */
  readonly isAssumed?: boolean | undefined;
}

export interface DeadNodesView {
  /** The kubelets of the members' Nodes, as the controller last reported them. */
  readonly kubelets: readonly MemberKubelet[];
  /** The Nodes in `kubelets` whose member the leader does not hear. */
  readonly silent: readonly string[];
  /** The nodes whose pods the leader takes for dead. */
  readonly suspected: readonly string[];
  /**
   * The suspected nodes whose failure is confirmed, because two members cannot reach them. With
   * `--mark-dead-pods`, the controller may mark the pods of these nodes as not ready.
   */
  readonly confirmed: readonly string[];
}

/**
 * The Services' endpoints, which the leader sends to the members before any node dies. A member
 * needs its own copy, because the node that dies may be the leader's.
 */
export interface SharedEndpoints {
  /** The ID of the leader that sends this. */
  readonly nodeId: string;
  readonly kubelets: readonly MemberKubelet[];
  /**
   * The *endpoint map*, which lists the endpoints of each Service. It is encoded by
   * services/avoidance/map-codec.ts.
   */
  readonly map: Uint8Array;
  /**
   * How outdated the map may be: the time since the controller stopped watching the endpoints in
   * Kubernetes. It is 0 while the controller watches them.
   */
  readonly ageMs: number;
  /**
   * The members' boot IDs, which show when a host has rebooted. A member that the leader has lost
   * contact with is left out until it replies again.
   */
  readonly boots: readonly MemberBoot[];
}

export interface ShareEndpointsReply {
  /** The ID of the host's current boot, which changes when the host reboots. */
  readonly bootId: string;
}

export interface MemberBoot extends ShareEndpointsReply {
  readonly id: string;
}

/** One choice of the service proxy: an endpoint for a Service's address and port. */
export interface Translation {
  readonly address: string;
  readonly protocol: string;
  readonly port: number;
  readonly endpoint: string;
}

/** New connections to this address and port are translated to one of the targets. */
export interface Steering extends Target {
  readonly protocol: string;
  /** The addresses or networks of the clients that this rule applies to; null for all. */
  readonly sources: readonly string[] | null;
  /** The clients that this rule does not apply to, even if they are in `sources`. */
  readonly except?: readonly string[];
  /**
   * Set if `address` is a pod's address and not a Service's, so that the rule diverts connections
   * meant for that pod to other pods. When the rule is removed, the connections that it has
   * diverted must be ended too.
   */
  readonly isRedirect?: true;
  /**
   * Set if the rule applies only to connections that this host itself opens. Such a rule is tried
   * after all other rules.
   */
  readonly isFromHost?: boolean;
  /** The packet mark that makes kube-proxy masquerade these connections; 0 for none. */
  readonly mark: number;
  readonly targets: readonly Target[];
}

/** The nftables rules that one member installs to keep connections away from dead nodes. */
export interface Rules {
  /** The rules that send new connections to live endpoints. The first one that matches applies. */
  readonly steered: readonly Steering[];
  /**
   * The addresses of the targets that run on this node. Such a pod's own connection may be steered
   * back to the pod.
   */
  readonly hairpins: readonly string[];
  /**
   * New connections for which the service proxy has made one of these choices are dropped. The
   * proxy then chooses again when the client retries.
   */
  readonly avoided: readonly Translation[];
  /** TCP connections to these addresses of pods are reset. */
  readonly resetPods: readonly string[];
  /**
   * The dead node's own addresses. A connection to one of them is reset only if its client
   * connected to a Service, and the service proxy chose that address as the endpoint.
   */
  readonly resetHosts: readonly string[];
}

/**
 * What the leader tells the members about a node that is down. Each member then probes that node
 * itself. `avoided` lists the dead endpoints whose new connections are to be dropped. A member
 * normally ignores that list, and computes its own from its copy of the Services' endpoints. It
 * uses the leader's list only if it has no such copy.
 */
export interface NodePlan extends Kubelet, Pick<Rules, 'avoided' | 'resetPods' | 'resetHosts'> {
  readonly node: string;
}

export interface AvoidNodesRequest {
  /** The ID of the leader that sends this. */
  readonly nodeId: string;
  /**
   * One plan for each node that is down. The list replaces the previous one, and expires unless the
   * leader repeats it.
   */
  readonly plans: readonly NodePlan[];
}

export interface AvoidNodesReply {
  /** Why this member cannot keep connections away; empty if it can. */
  readonly problem: string;
  /**
   * Whether this member needs the endpoint map again, because its agent has restarted since it last
   * got one.
   */
  readonly lacksMap: boolean;
}

/** What the leader knows about the effect of its plans. */
export interface AvoidanceReport {
  /** Why new connections are not kept away on every node; empty if they are. */
  readonly problem: string;
  /**
   * For each node that the leader takes for dead, how many Services still send connections there.
   */
  readonly keptServices: Readonly<Record<string, number>>;
}

export interface AvoidanceOperations {
  /** From the leader to the other voters, and to every member that is a Node. */
  shareEndpoints(request: SharedEndpoints): Promise<ShareEndpointsReply>;
  /** From the leader to every member that is a Node. */
  avoidNodes(request: AvoidNodesRequest): Promise<AvoidNodesReply>;
  /** The leader calls this to ask whether this member can reach the host of a kubelet. */
  probeKubelet(kubelet: Kubelet): Promise<{ readonly reached: boolean }>;
}

/**
 * The most items in a list such as `resetPods`, counted over all plans together. For comparison, a
 * node runs about a hundred pods.
 */
export const MAX_PLAN_ITEMS = 8_192;
