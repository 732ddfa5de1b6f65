/**
 * The operations with which the leader keeps new connections away from the endpoints of a dead
 * node. None of this is replicated state. See docs/design/dead-nodes.md.
 */

export interface Kubelet {
  readonly address: string;
  readonly port: number;
}

export interface MemberKubelet extends Kubelet {
  /** Of the member. */
  readonly id: string;
  readonly node: string;
}

export interface DeadNodesView {
  /** What the controller last reported. */
  readonly kubelets: readonly MemberKubelet[];
  /** The nodes among them whose member the leader does not hear. */
  readonly silent: readonly string[];
  /** The silent nodes whose host no probe reaches. */
  readonly unreachable: readonly string[];
  /** The unreachable nodes that two members have confirmed, so that their pods may be marked. */
  readonly dead: readonly string[];
}

/** What a voter must know beforehand, in case the leader is the one that dies. */
export interface SharedEndpoints {
  /** Of the leader. */
  readonly nodeId: string;
  readonly kubelets: readonly MemberKubelet[];
  /** Encoded by services/avoidance/map-codec.ts. */
  readonly map: Uint8Array;
}

/** One choice of the service proxy: an endpoint for a Service's address and port. */
export interface Translation {
  readonly address: string;
  readonly protocol: string;
  readonly port: number;
  readonly endpoint: string;
}

/** What a member does about a dead node, unless it still reaches the node's kubelet itself. */
export interface NodePlan extends Kubelet {
  readonly node: string;
  /** New connections with these translations are dropped, so that the proxy chooses again. */
  readonly avoided: readonly Translation[];
  /** TCP connections to these addresses of pods are reset. */
  readonly resetPods: readonly string[];
  /** The node's own addresses. Only the connections that a Service has sent there are reset. */
  readonly resetHosts: readonly string[];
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
}

/** What the leader knows about the effect of its plans. */
export interface AvoidanceReport {
  /** Why new connections are not kept away on every node; empty if they are. */
  readonly problem: string;
  /** By unreachable node, how many Services still send connections there. */
  readonly keptServices: Readonly<Record<string, number>>;
}

export interface AvoidanceOperations {
  /** From the leader to the other voters. */
  shareEndpoints(request: SharedEndpoints): Promise<void>;
  /** From the leader to every member that is a Node. */
  avoidNodes(request: AvoidNodesRequest): Promise<AvoidNodesReply>;
}

/** Of each list of all plans together. A node runs about a hundred pods. */
export const MAX_PLAN_ITEMS = 8_192;
