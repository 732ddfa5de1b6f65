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
  /** Of the member. */
  readonly id: string;
  readonly node: string;
  /** No kubelet has reported this port, so a refused connection means nothing. */
  readonly isAssumed?: boolean | undefined;
}

export interface DeadNodesView {
  /** What the controller last reported. */
  readonly kubelets: readonly MemberKubelet[];
  /** The nodes among them whose member the leader does not hear. */
  readonly silent: readonly string[];
  /** The nodes whose pods the leader takes for dead. */
  readonly suspected: readonly string[];
  /** The suspected nodes that two members cannot reach, so that their pods may be marked. */
  readonly confirmed: readonly string[];
}

/** What a member must know beforehand, in case the leader is the one that dies. */
export interface SharedEndpoints {
  /** Of the leader. */
  readonly nodeId: string;
  readonly kubelets: readonly MemberKubelet[];
  /** Encoded by services/avoidance/map-codec.ts. */
  readonly map: Uint8Array;
  /** For how long endpoints may have changed unnoticed; 0 while the controller watches them. */
  readonly ageMs: number;
  /** Of the members that have replied since the leader last missed them. */
  readonly boots: readonly MemberBoot[];
}

export interface ShareEndpointsReply {
  /** Changes when the host reboots. Empty from 0.8.0 and earlier. */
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
  /** The addresses or networks of the clients that this applies to; null for all. */
  readonly sources: readonly string[] | null;
  /** The sources that are left out. */
  readonly except?: readonly string[];
  /** The address is a pod's, so the connections must not outlive this rule. */
  readonly isRedirect?: true;
  /** Applies only to this host's own connections, and after all other rules. */
  readonly isFromHost?: boolean;
  /** The mark that makes kube-proxy masquerade them, or 0. */
  readonly mark: number;
  readonly targets: readonly Target[];
}

/** What one member installs. */
export interface Rules {
  /** The first match wins. */
  readonly steered: readonly Steering[];
  /** The targets on this node. */
  readonly hairpins: readonly string[];
  /** New connections with these translations are dropped, so that the proxy chooses again. */
  readonly avoided: readonly Translation[];
  /** TCP connections to these addresses of pods are reset. */
  readonly resetPods: readonly string[];
  /** The node's own addresses. Only the connections that a Service has sent there are reset. */
  readonly resetHosts: readonly string[];
}

/**
 * A node that is down, which each member then probes itself. Only a member without a map, or one of
 * 0.7.0, uses `avoided`.
 */
export interface NodePlan extends Kubelet, Pick<Rules, 'avoided' | 'resetPods' | 'resetHosts'> {
  readonly node: string;
}

export interface AvoidNodesRequest {
  /** Of the leader. */
  readonly nodeId: string;
  /** Replaces the previous plans, and expires unless it is repeated. */
  readonly plans: readonly NodePlan[];
}

export interface AvoidNodesReply {
  /** Why this member cannot keep connections away; empty if it can. */
  readonly problem: string;
  /** Its agent has restarted since it last got the endpoint map. */
  readonly lacksMap: boolean;
}

/** What the leader knows about the effect of its plans. */
export interface AvoidanceReport {
  /** Why new connections are not kept away on every node; empty if they are. */
  readonly problem: string;
  /** By suspected node, how many Services still send connections there. */
  readonly keptServices: Readonly<Record<string, number>>;
}

export interface AvoidanceOperations {
  /** From the leader to the other voters, and to every member that is a Node. */
  shareEndpoints(request: SharedEndpoints): Promise<ShareEndpointsReply>;
  /** From the leader to every member that is a Node. */
  avoidNodes(request: AvoidNodesRequest): Promise<AvoidNodesReply>;
  /** For the leader: whether this member reaches the host of a kubelet. */
  probeKubelet(kubelet: Kubelet): Promise<{ readonly reached: boolean }>;
}

/** Of each list of all plans together. A node runs about a hundred pods. */
export const MAX_PLAN_ITEMS = 8_192;
