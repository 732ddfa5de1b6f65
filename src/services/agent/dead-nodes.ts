/**
 * The agent's entry point for avoiding the pods of dead nodes. It connects the parts of
 * services/avoidance to the cluster, and decides which nodes this member probes. While the leader
 * hears all members, the only work is to send them the endpoint map, which lists each Service's
 * endpoints and their nodes. When a node is down, the leader also sends them a plan, which names
 * that node and the connections to avoid or reset. See docs/design/dead-nodes.md.
 */
import type { Millis, Timer } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { hostOf, ipFamily, portOf } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import type {
  AvoidanceOperations,
  AvoidanceReport,
  AvoidNodesReply,
  AvoidNodesRequest,
  DeadNodesView,
  Kubelet,
  MemberKubelet,
  NodePlan,
  SharedEndpoints,
  ShareEndpointsReply,
  Target,
} from '../../cluster/avoidance.ts';
import type { Detection } from '../../cluster/findings/finding.ts';
import { hasKeptRoutes } from '../../cluster/grants/ecmp.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import { RESTART_MS } from '../../cluster/spec/graceful-restart.ts';
import type { KubernetesConnection } from '../../cluster/state/kubernetes.ts';
import { votes } from '../../cluster/state/roles.ts';
import { MAX_MEMBERS, MAX_SPEAKERS, memberById } from '../../cluster/state/state.ts';
import { deadNodeCause, marksRemedy } from '../../cluster/status/dead-nodes.ts';
import type { ClusterView } from '../../cluster/view.ts';
import { Confirmations } from '../avoidance/confirmations.ts';
import { Coordinator } from '../avoidance/coordinator.ts';
import { type ProbeDeps, probeHost, reachesHost } from '../avoidance/host-probe.ts';
import { MapStore } from '../avoidance/map-store.ts';
import { AvoidingMember, type AvoidingMemberDeps } from '../avoidance/member.ts';
import { isDown } from '../avoidance/node-watch.ts';
import { isPort, validatePlans } from '../avoidance/validate.ts';

const MEMBER_CHECK_MS: Millis = 100;
const TICK_MS: Millis = 250;
/**
 * How long a member goes on following a plan after the leader last sent it. If the leader fails,
 * the plan thus lasts through an election, and until the new leader has probed the dead node
 * itself.
 */
const PLAN_LIFE_MS: Millis = 8_000;
/**
 * A member that has had no leader for this long starts to probe the voters' nodes by itself,
 * because the leader's node may be the dead one. An election is normally over by then, so the
 * probes do not slow it down.
 */
const LEADERLESS_MS: Millis = 250;
/**
 * Connections to a node's pods are reset only once the node has been confirmed dead for this long.
 * A shorter outage may be a brief partition, which TCP connections survive.
 */
const RESET_AFTER_MS: Millis = 5_000;
const noPlans: readonly NodePlan[] = [];
const conditions = {
  unreachable: 'is unreachable',
  refusing: 'is shutting down or starting',
  returning: 'has not reported its pods since it was down',
  alive: 'is alive',
};

export interface DeadNodesDeps
  extends ProbeDeps,
    Pick<AvoidingMemberDeps, 'log' | 'kernel' | 'endTranslated' | 'proxyKind' | 'proxySettings'> {
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'raftStatus'>;
  readonly operationsOf: (id: string) => AvoidanceOperations;
  /** Whether that member's agent is shutting down. Only the leader knows this. */
  readonly isStopping: (id: string) => boolean;
  /** The directory with the ServiceAccount's token. Set only in a pod of the Helm chart. */
  readonly accountDir?: string | undefined;
  readonly bootId: string;
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf: (host: string) => string | null;
}

/** The Service controller, which runs on the leader. */
export interface ControllerLink {
  readonly hasApi: () => boolean;
  /** Called when the result of {@link DeadNodes.facts} has changed. */
  readonly onChange: () => void;
}

export interface DeadNodeFacts {
  readonly deadNodes: DeadNodesView;
  readonly avoidance: AvoidanceReport;
}

export class DeadNodes implements AvoidanceOperations {
  readonly #deps: DeadNodesDeps;
  readonly #controller: ControllerLink;
  readonly #store: MapStore;
  readonly #member: AvoidingMember;
  readonly #confirmations: Confirmations;
  readonly #coordinator: Coordinator;
  #received = { plans: noPlans, until: 0 };
  #silent: readonly MemberKubelet[] = [];
  #published: DeadNodeFacts | null = null;
  #leaderlessSince: Millis | null = null;
  #checkedAt = Number.NEGATIVE_INFINITY;
  #timer: Timer | null = null;
  #isUpdateDue = false;
  #wasConnected = false;
  #unsubscribe: (() => void) | null = null;

  constructor(deps: DeadNodesDeps, controller: ControllerLink) {
    this.#deps = deps;
    this.#controller = controller;
    const { node, operationsOf } = deps;
    const shared = { ...deps, onChange: (): void => this.#schedule() };
    this.#store = new MapStore({
      ...deps,
      send: (id, copy) => operationsOf(id).shareEndpoints({ ...copy, nodeId: node.view().selfId }),
    });
    this.#member = new AvoidingMember({
      ...shared,
      store: this.#store,
      lastBootId: (id) => this.#store.boots.last(id),
      currentBootId: (id) => {
        const { quorum, term } = node.view();
        return quorum ? this.#store.boots.current(id, term) : undefined;
      },
      probe: (kubelet) => {
        const isNamed = this.#received.plans.some((it) => it.node === kubelet.node);
        const isStopping = isNamed || deps.isStopping(kubelet.id);
        return probeHost(deps, kubelet, this.#memberPort(kubelet), isStopping);
      },
    });
    this.#confirmations = new Confirmations({
      ...shared,
      probers: () => {
        const heard = this.#heardIds();
        const members = node.view().state.members.filter(({ id }) => heard.includes(id));
        return members.map((it) => ({ id: it.id, votes: votes(it) }));
      },
      probeFrom: async (id, kubelet) => (await operationsOf(id).probeKubelet(kubelet)).reached,
    });
    this.#coordinator = new Coordinator({
      ...shared,
      send: async (id, plans) => {
        const reply = await operationsOf(id).avoidNodes({ nodeId: node.view().selfId, plans });
        if (reply.lacksMap) this.#store.repeatFor(id);
        return reply;
      },
    });
  }

  start(): void {
    this.#unsubscribe = this.#deps.node.onView(() => this.#schedule());
    this.#schedule();
  }

  stop(): void {
    this.#unsubscribe?.();
    this.#unsubscribe = null;
    this.#timer?.cancel();
    this.#clear();
  }

  /**
   * Checks whether a member has fallen silent. Call it at each renewal of the lease: the agent is
   * awake then anyway, so the check needs no timer of its own.
   */
  checkMembers(): void {
    const now = this.#deps.clock.now();
    if (this.#store.kubelets.length === 0 || now - this.#checkedAt < MEMBER_CHECK_MS) return;
    this.#checkedAt = now;
    const view = this.#deps.node.view();
    if (view.role !== 'leader') return;
    const heard = this.#heardIds();
    this.#share(view, heard);
    // Only schedule the update. Probing and planning here would delay the renewal of the lease.
    if (!sameData(this.#unheard(view, heard), this.#silent)) this.#schedule();
  }

  /** Takes the members' Nodes and kubelet addresses from this leader's controller. */
  setKubelets(kubelets: readonly MemberKubelet[]): void {
    this.#store.setKubelets(kubelets);
    this.#schedule();
  }

  /** @param map from this leader's controller; null if it is too large */
  setMap(map: Uint8Array | null): void {
    this.#store.setMap(map, this.#deps.node.view().term);
    this.#schedule();
  }

  /** This member's copy of the encoded endpoint map; null if it has none. */
  get endpointMap(): Uint8Array | null {
    return this.#store.map;
  }

  /** What this leader's controller needs to know about dead nodes. */
  facts(): DeadNodeFacts {
    const suspects = this.#member.suspects.filter((it) => isDown(it) || it.affectsClients);
    return {
      deadNodes: {
        kubelets: this.#store.kubelets,
        silent: this.#silent.map(({ node }) => node).sort(),
        suspected: suspects.map(({ kubelet }) => kubelet.node),
        confirmed: this.#confirmations.confirmed(),
      },
      avoidance: {
        problem: this.#problem(),
        keptServices: Object.fromEntries(suspects.map((it) => [it.kubelet.node, it.keptServices])),
      },
    };
  }

  /** The members whose pods new connections should avoid. */
  avoidedIds(): readonly string[] {
    const ids = this.#member.suspects.flatMap((it) => (it.affectsClients ? it.kubelet.id : []));
    return ids.length > 0 && this.#deps.node.view().state.kubernetes?.ignoresDeadNodes ? [] : ids;
  }

  /**
   * The findings about dead nodes. A member can raise them without a leader and without the API.
   */
  alarms(): readonly Detection[] {
    const { leader, selfId, state: cluster } = this.#deps.node.view();
    const lacksMarks = cluster.kubernetes?.marksDeadPods !== true;
    const isChart = this.#deps.accountDir !== undefined;
    const suspects = this.#member.suspects.filter(({ affectsClients }) => affectsClients);
    const forPods = suspects.map(
      ({ kubelet: { id, node }, state, keptServices }): Detection => ({
        code: 'node-unreachable',
        subject: node,
        message: deadNodeCause(node, { problem: this.#problem(), keptServices }, conditions[state]),
        ...(state === 'unreachable' &&
          lacksMarks && { remedy: marksRemedy(node, this.#problem() === '', isChart) }),
        ...(state === 'returning' && {
          remedy: 'wait until its Node reports again, which takes up to a minute',
        }),
        // Other members normally leave this finding to the leader, but they share it if it is about
        // the leader's own node. A leader that has rebooted does not know that clients are still
        // sent to its old pods.
        isShared: leader === selfId || leader === id,
      }),
    );
    const forRoutes = this.#member.suspects
      .filter((it) => isDown(it) && hasKeptRoutes(it.kubelet.id, cluster))
      .map(
        ({ kubelet: { node }, state }): Detection => ({
          code: 'service-at-risk',
          subject: node,
          message: `the node ${node} ${conditions[state]}, but routers keep its routes`,
          remedy: `they expire within ${RESTART_MS / 1_000} s; drain a host before a shutdown`,
          isShared: leader === selfId,
        }),
      );
    return [...forPods, ...forRoutes];
  }

  async shareEndpoints({
    nodeId,
    kubelets,
    ...copy
  }: SharedEndpoints): Promise<ShareEndpointsReply> {
    const { term } = this.#requireLeader(nodeId);
    const valid = kubelets.slice(0, 2 * (MAX_MEMBERS + MAX_SPEAKERS)).filter(isTarget);
    this.#store.receive({ ...copy, kubelets: valid }, term);
    this.#schedule();
    return { bootId: this.#deps.bootId };
  }

  async avoidNodes({ nodeId, plans }: AvoidNodesRequest): Promise<AvoidNodesReply> {
    this.#requireLeader(nodeId);
    validatePlans(plans);
    this.#received = { plans, until: this.#deps.clock.now() + PLAN_LIFE_MS };
    this.#schedule();
    // A member without an endpoint map knows no live pods to which it could steer connections. It
    // can only drop a connection's first packet if that is sent to a dead endpoint, so that the
    // client retries. That works only if kube-proxy uses iptables or nftables rules.
    const lacksMap = this.#store.map === null;
    const follows = lacksMap && this.#deps.proxyKind().kind === 'rules';
    return { problem: follows ? '' : this.#member.problem, lacksMap };
  }

  async probeKubelet(kubelet: Kubelet): Promise<{ readonly reached: boolean }> {
    const { kubernetes } = this.#deps.node.view().state;
    if (!isTarget(kubelet) || kubernetes === undefined || isOff(kubernetes)) {
      throw new OperatingError({
        code: 'bad-request',
        message: 'a kubelet probe needs an IP address, a port, and dead-node avoidance or marks',
      });
    }
    return { reached: await reachesHost(this.#deps, kubelet, this.#memberPort(kubelet)) };
  }

  /**
   * Defers the update to a timer, so that it never delays the messages that Raft is about to send.
   */
  #schedule(): void {
    const isUsed = this.#store.kubelets.length + this.#received.plans.length > 0;
    if (!isUsed || this.#isUpdateDue || this.#unsubscribe === null) return;
    this.#isUpdateDue = true;
    this.#updateIn(1);
  }

  #updateIn(delayMs: Millis): void {
    this.#timer?.cancel();
    this.#timer = this.#deps.clock.after(delayMs, () => {
      this.#isUpdateDue = false;
      this.#update();
    });
  }

  #update(): void {
    const view = this.#deps.node.view();
    const { state, selfId, quorum, role } = view;
    // Clear everything only if the state had a connection to Kubernetes and has lost it. A state
    // that never had one is no reason: a member that is catching up with the log can get the
    // endpoint map before it has applied the entry that creates the connection.
    if (state.kubernetes === undefined && this.#wasConnected) this.#clear();
    this.#wasConnected = state.kubernetes !== undefined;
    if (state.kubernetes === undefined) return;
    const now = this.#deps.clock.now();
    const isLeader = role === 'leader';
    const heard = isLeader ? this.#heardIds() : [];
    if (isOff(state.kubernetes)) this.#store.setMap(null, view.term);
    if (now >= this.#received.until) this.#received.plans = noPlans;
    this.#leaderlessSince = quorum ? null : (this.#leaderlessSince ?? now);
    this.#share(view, heard);
    this.#silent = isLeader ? this.#unheard(view, heard) : this.#named(view);
    this.#member.update({
      silent: this.#silent,
      isCorroborated: !isLeader && quorum,
      self: this.#store.kubelets.find(({ id }) => id === selfId),
      avoids: !state.kubernetes.ignoresDeadNodes,
      apiServers: state.kubernetes.apiServers,
    });
    if (isLeader) this.#lead(heard, state.kubernetes);
    else this.#stopLeading();
    this.#member.enforce(isLeader ? this.#coordinator.plans : this.#received.plans);
    const work = this.#silent.length + this.#member.suspects.length + this.#received.plans.length;
    if (work > 0 || !quorum) this.#updateIn(TICK_MS);
  }

  #lead(heard: readonly string[], connection: KubernetesConnection): void {
    const { suspects } = this.#member;
    const { kubelets } = this.#store;
    const unreachable = this.#silent.filter(({ node }) =>
      suspects.some(({ kubelet, state }) => kubelet.node === node && state === 'unreachable'),
    );
    this.#confirmations.setUnreachable(isOff(connection) ? [] : unreachable);
    // If more than half of the nodes seem dead, the voters' own network is the likelier cause, so
    // no connections are reset.
    const isMost = 2 * this.#confirmations.confirmed().length > kubelets.length;
    this.#coordinator.update({
      suspects,
      resetNodes: isMost ? [] : this.#confirmations.confirmed(RESET_AFTER_MS),
      marksPods: connection.marksDeadPods === true,
      members: kubelets.filter(({ id }) => heard.includes(id)),
    });
    const facts = this.facts();
    if (!sameData(facts, this.#published)) this.#controller.onChange();
    this.#published = facts;
  }

  #stopLeading(): void {
    this.#confirmations.setUnreachable([]);
    this.#coordinator.stop();
  }

  #clear(): void {
    this.#stopLeading();
    this.#member.stop();
    this.#store.setKubelets([]);
    this.#store.setMap(null, 0);
    this.#silent = [];
    this.#received.plans = noPlans;
  }

  #share({ state, role, quorum, term, selfId }: ClusterView, heard: readonly string[]): void {
    const isFed = role === 'leader' ? this.#controller.hasApi() : quorum;
    this.#store.follow(isFed ? term : null);
    const needsMap = (id: string): boolean =>
      this.#store.kubelets.some((it) => it.id === id) || memberById(state, id)?.joinsAs === 'voter';
    if (role === 'leader') {
      const { bootId, isStopping } = this.#deps;
      this.#store.setPresent(
        { id: selfId, bootId },
        heard.filter((id) => !isStopping(id)),
        term,
      );
    }
    this.#store.share(heard.filter(needsMap), this.#member.suspects.length > 0);
  }

  /** The other members that this leader hears. */
  #heardIds(): readonly string[] {
    const { peers } = this.#deps.node.raftStatus();
    return peers.flatMap(({ id, recentlyActive }) => (recentlyActive ? id : []));
  }

  /**
   * On the leader: the kubelets of the members that it does not hear. This includes a member that
   * is stopping or has been removed, because the pods on its node are still endpoints.
   */
  #unheard(view: ClusterView, heard: readonly string[]): readonly MemberKubelet[] {
    const { selfId, ownTermApplied } = view;
    // A leader that was only just elected has heard no member yet, so all would seem silent. Report
    // none for now, which also lets the leader claim the VIPs before it starts probing.
    if (!ownTermApplied) return [];
    return this.#store.kubelets.filter(
      ({ id }) => id !== selfId && (!heard.includes(id) || this.#deps.isStopping(id)),
    );
  }

  /**
   * On a member other than the leader: the nodes to probe. Those are the nodes in the leader's
   * plans. If there is no leader, they include all voters' nodes, because any voter may be the one
   * that died.
   */
  #named({ state, selfId }: ClusterView): readonly MemberKubelet[] {
    const { kubelets, isCurrent, map } = this.#store;
    const now = this.#deps.clock.now();
    const isLeaderless = map !== null && now - (this.#leaderlessSince ?? now) >= LEADERLESS_MS;
    const voters = isLeaderless ? state.members.filter(votes) : [];
    // Look up each planned node among the kubelets that came with the endpoint map. If the node is
    // not among them, this member has no evidence that a kubelet has ever listened on the plan's
    // port, so `isAssumed` is set.
    const planned = this.#received.plans.map(
      ({ node, address, port }) =>
        kubelets.find((it) => it.node === node) ?? { id: '', node, address, port, isAssumed: true },
    );
    return [
      // While no controller updates the endpoint map, the leader may not know the nodes at all, so
      // its plans would name none. In that case, keep probing the nodes that this member has
      // already found to be down.
      ...(map === null || isCurrent ? [] : this.#member.suspects.filter(isDown)).map(
        (it) => it.kubelet,
      ),
      ...kubelets.filter(({ id }) => id !== selfId && voters.some((it) => it.id === id)),
      ...planned.filter(({ id }) => id !== selfId),
    ];
  }

  /**
   * Returns the address and port of the Holdfast agent on a kubelet's host. If no member is known
   * on that host, the port number of this host's agent is assumed.
   */
  #memberPort({ address }: Kubelet): Target {
    const { node, ipOf } = this.#deps;
    const { state, selfId } = node.view();
    const id = this.#store.kubelets.find((it) => it.address === address)?.id;
    const member = memberById(state, id ?? '');
    const port = portOf((member ?? memberById(state, selfId))?.address ?? '');
    return { address: (member && ipOf(hostOf(member.address))) ?? address, port };
  }

  #problem(): string {
    const { state, selfId } = this.#deps.node.view();
    const { problem } = this.#member;
    if (problem === '' || state.kubernetes?.ignoresDeadNodes)
      return problem || this.#coordinator.problem;
    return `on ${memberById(state, selfId)?.name}, ${problem}`;
  }

  #requireLeader(senderId: string): ClusterView {
    const view = this.#deps.node.view();
    if (view.leader === senderId) return view;
    throw new OperatingError({
      code: 'permission-denied',
      message: 'only the leader may make this request',
    });
  }
}

function isOff({ ignoresDeadNodes, marksDeadPods }: KubernetesConnection): boolean {
  return ignoresDeadNodes === true && marksDeadPods !== true;
}

function isTarget({ address, port }: Target): boolean {
  return ipFamily(address) !== null && isPort(port);
}
