/** The agent's side of the Kubernetes connection: its operations, and the leader's controller. */

import { randomUUID } from 'node:crypto';
import type { Alarm } from '../../base/alarm.ts';
import type { Timer } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { serial } from '../../base/serial.ts';
import { abridged, count } from '../../base/words.ts';
import { hostOf } from '../../cluster/assign.ts';
import type {
  AvoidNodesReply,
  AvoidNodesRequest,
  Kubelet,
  SharedEndpoints,
  ShareEndpointsReply,
} from '../../cluster/avoidance.ts';
import { closedPortsText } from '../../cluster/findings/service-texts.ts';
import type {
  BgpPasswordRequest,
  ConnectKubernetesRequest,
  KubernetesOperations,
  KubernetesStatus,
  KubernetesTokenRequest,
  KubernetesTokens,
  ReleasedPool,
  ReleasePoolRequest,
} from '../../cluster/kubernetes.ts';
import { neededMembers } from '../../cluster/membership/repair.ts';
import type { ClusterNode } from '../../cluster/node/node.ts';
import type { Operations } from '../../cluster/operations.ts';
import { notLeader } from '../../cluster/refusals.ts';
import type { ServiceDescription } from '../../cluster/service-probes.ts';
import { isKubernetesApi } from '../../cluster/spec/defaults.ts';
import { noFindings } from '../../cluster/state/controller-findings.ts';
import type { KubernetesConnection } from '../../cluster/state/kubernetes.ts';
import { noServices } from '../../cluster/state/services.ts';
import { clusterFormatVersion, memberById } from '../../cluster/state/state.ts';
import type { UnservedVips } from '../../cluster/status/unserved.ts';
import type { Lan } from '../../lan/agent/lan.ts';
import { apiServerName } from '../controller/account.ts';
import type { AddressProbesDeps } from '../controller/address-probes.ts';
import type { AnswerWatchDeps } from '../controller/answer-watch.ts';
import { type Change, type ControllerConfig, startingReport } from '../controller/protocol.ts';
import { ControllerProcess, type ControllerProcessDeps } from './controller-process.ts';
import { DeadNodes, type DeadNodesDeps } from './dead-nodes.ts';
import { Invitation, type InvitationDeps } from './invitation.ts';
import { PortFilters } from './port-filters.ts';
import { KubernetesResources } from './resources.ts';
import { hashToken, TokenStore, type TokenStoreDeps } from './token-store.ts';
import { VipWatch, type VipWatchDeps } from './vip-watch.ts';

const MAX_REQUEST_CHARS = 64 * 1024;
/**
 * Parts of the controller's configuration can change without an `onView` event, so they are
 * refreshed at this interval. One example is the list of members without which the control-plane
 * VIP would fail, which depends on who is reachable at the moment.
 */
const NEEDED_REFRESH_MS = 500;
const noToken = 'the leader has no token; start the other voters, or connect again';

export type Tokens = Pick<TokenStore, keyof TokenStore>;
export type RunningController = Pick<ControllerProcess, keyof ControllerProcess>;

export interface KubernetesDeps
  extends TokenStoreDeps,
    AddressProbesDeps,
    AnswerWatchDeps,
    InvitationDeps,
    DeadNodesDeps,
    Pick<VipWatchDeps, 'isIpvsMode'> {
  readonly node: Pick<ClusterNode, 'view' | 'onView' | 'propose' | 'raftStatus'>;
  readonly operationsOf: (
    id: string,
  ) => Pick<
    Operations,
    | 'fetchKubernetesToken'
    | 'fetchBgpPassword'
    | 'probeKubelet'
    | 'shareEndpoints'
    | 'avoidNodes'
    | 'probeServices'
    | 'status'
  >;
  /** The simulator has no files and no child processes, so it replaces these two. */
  readonly tokens?: Tokens;
  readonly startController?: (deps: ControllerProcessDeps) => RunningController;
  readonly lan?: Pick<Lan, 'view' | 'request'>;
  readonly unserved?: () => readonly UnservedVips[];
  /** Resolves a member's DNS name from the cache. */
  readonly ipOf: (host: string) => string | null;
}

export class Kubernetes implements KubernetesOperations {
  readonly deadNodes: DeadNodes;
  readonly #deps: KubernetesDeps;
  readonly #tokens: Tokens;
  readonly #invitation: Invitation;
  readonly #vipWatch: VipWatch;
  readonly #resources: KubernetesResources;
  readonly #portFilters: PortFilters;
  #controller: { readonly tenure: string; readonly process: RunningController } | null = null;
  /** Writes run one at a time, so that each builds on the state that the last one left. */
  readonly #write = serial();
  #timer: Timer | null = null;
  #refreshTimer: Timer | null = null;
  #unsubscribe: (() => void) | null = null;

  constructor(deps: KubernetesDeps) {
    this.#deps = deps;
    this.#tokens = deps.tokens ?? new TokenStore(deps, () => this.#schedule());
    this.#resources = new KubernetesResources(deps, () => this.#schedule());
    this.#vipWatch = new VipWatch(deps, () => this.#schedule());
    this.#invitation = new Invitation(deps);
    this.#portFilters = new PortFilters(deps);
    this.deadNodes = new DeadNodes(deps, {
      hasApi: () => this.#controller?.process.report.server != null,
      onChange: () => this.#schedule(),
    });
  }

  start(): void {
    this.deadNodes.start();
    this.#unsubscribe = this.#deps.node.onView(() => this.#schedule());
    this.#schedule();
  }

  stop(): void {
    this.#unsubscribe?.();
    this.#unsubscribe = null;
    this.#timer?.cancel();
    this.#tokens.stop();
    this.#resources.stop();
    this.deadNodes.stop();
    this.#update();
  }

  shareEndpoints(request: SharedEndpoints): Promise<ShareEndpointsReply> {
    return this.deadNodes.shareEndpoints(request);
  }

  avoidNodes(request: AvoidNodesRequest): Promise<AvoidNodesReply> {
    return this.deadNodes.avoidNodes(request);
  }

  probeKubelet(kubelet: Kubelet): Promise<{ readonly reached: boolean }> {
    return this.deadNodes.probeKubelet(kubelet);
  }

  alarms(): readonly Alarm<
    | 'controller-failing'
    | 'service-status-conflict'
    | 'spread-not-applied'
    | 'other-load-balancer'
    | 'service-not-adopted'
    | 'service-address-reserved'
    | 'service-ports-closed'
    | 'node-ambiguous'
  >[] {
    const error = this.#error();
    if (error !== null)
      return [
        { code: 'controller-failing', message: `the Kubernetes controller is failing: ${error}` },
      ];
    const report = this.#controller?.process.report ?? startingReport;
    const { problems, closedPorts = [], ambiguousMembers = [] } = report;
    const first = <Code extends string>(code: Code, reason: string): Alarm<Code>[] =>
      problems
        .filter((it) => it.reason === reason)
        .slice(0, 1)
        .map(({ service, message }) => ({
          code,
          subject: service,
          message: `Service ${service}: ${message}`,
        }));
    return [
      ...first('service-status-conflict', 'StatusConflict'),
      ...first('spread-not-applied', 'SpreadNotApplied'),
      ...first('service-not-adopted', 'AddressUnverified'),
      ...first('service-address-reserved', 'AddressReserved'),
      ...this.#otherBalancerAlarms(),
      ...closedPorts
        .filter(() => this.#portFilters.isAnyOn())
        .map(({ service, ports }) => ({
          code: 'service-ports-closed' as const,
          subject: service,
          message: `Service ${service} ${closedPortsText(ports)}`,
        })),
      ...ambiguousMembers.map(({ member, nodes }) => ({
        code: 'node-ambiguous' as const,
        subject: member,
        message:
          `the member ${member} matches the Nodes ${abridged(nodes)}, so its pods may be taken ` +
          "for another host's",
      })),
    ];
  }

  #otherBalancerAlarms(): readonly Alarm<'other-load-balancer'>[] {
    const others = this.#controller?.process.report.otherBalancers;
    if (others === undefined) return [];
    const services = `${count(others.services, 'Service')} ${others.services === 1 ? 'is' : 'are'}`;
    const ipvs = this.#deps.isIpvsMode() ? ', or by every node if kube-proxy lacks strictARP' : '';
    const hosts = others.hosts?.length ? ` on ${abridged(others.hosts)}` : '';
    const message = `${services} still served by ${abridged(others.names)}${hosts}${ipvs}`;
    return [{ code: 'other-load-balancer', message }];
  }

  async connectKubernetes(request: ConnectKubernetesRequest): Promise<void> {
    const { token, probeToken, ...settings } = request;
    if (
      token === '' ||
      !settings.server.startsWith('https://') ||
      JSON.stringify(request).length > MAX_REQUEST_CHARS
    ) {
      throw new OperatingError({
        code: 'bad-request',
        message: 'a connection needs a token and an https URL, and at most 64 KiB with its CA',
      });
    }
    await this.#write(async () => {
      const { state, selfId } = this.#deps.node.view();
      // A witness can be the leader for a moment, until it has handed that role to a voter. It must
      // not store the Kubernetes token, so it refuses the request as if it were not the leader.
      if (memberById(state, selfId)?.joinsAs !== 'voter') throw notLeader(state, null);
      const known =
        state.kubernetes?.caCertificate === settings.caCertificate ? state.kubernetes : undefined;
      const { apiServers = [], nonMemberNodes = [], memberNodes, peerHosts } = known ?? {};
      const id = randomUUID();
      await this.#propose({
        ...settings,
        id,
        tokenHash: hashToken(token),
        apiServers,
        nonMemberNodes,
        ...(memberNodes && { memberNodes }),
        ...(peerHosts && { peerHosts }),
      });
      this.#tokens.set({ ...settings, id }, { token, probeToken });
      this.#update();
    });
  }

  async disconnectKubernetes(): Promise<void> {
    // First mark the Services as not announced. After the disconnect, no controller could correct
    // their status conditions, and `kubectl wait` would succeed for a Service that is down.
    const process = this.#controller?.process;
    await process?.withdraw();
    await this.#write(() => this.#propose(null)).catch((error: unknown) => {
      process?.resume();
      throw error;
    });
  }

  releasePool(request: ReleasePoolRequest): Promise<ReleasedPool> {
    return this.#write(() => this.#resources.release(request));
  }

  async kubernetesStatus(): Promise<KubernetesStatus> {
    const { state, selfId } = this.#deps.node.view();
    if (state.kubernetes === undefined) return { connected: false };
    const { loadBalancerClass, isDefault, apiServers, nonMemberNodes } = state.kubernetes;
    const { report = startingReport, pid = null } = this.#controller?.process ?? {};
    const error = this.#error();
    const member = memberById(state, selfId)?.name ?? selfId;
    return {
      connected: true,
      loadBalancerClass,
      isDefault,
      apiServers,
      nonMemberNodes,
      marksDeadPods: state.kubernetes.marksDeadPods === true,
      avoidsDeadNodes: state.kubernetes.ignoresDeadNodes !== true,
      kubelets: this.deadNodes.facts().deadNodes.kubelets,
      holdsDrains: state.kubernetes.drainHoldImage !== undefined,
      hasProbeToken: this.#tokens.hasProbeToken(state.kubernetes),
      addresses: state.services?.allocations.size ?? 0,
      controller: {
        ...report,
        state: error === null ? report.state : 'failing',
        error,
        member,
        pid,
      },
    };
  }

  async fetchKubernetesToken(request: KubernetesTokenRequest): Promise<KubernetesTokens> {
    return this.#tokens.provide(request);
  }

  onProbeSettings(listener: () => void): void {
    this.#tokens.onProbeFiles(listener);
  }

  /** The settings that give a health check its token; null if there is none. */
  probeSettings(): Readonly<Record<'caFile' | 'tokenFile' | 'serverName', string>> | null {
    const files = this.#tokens.probeFiles();
    return files && { ...files, serverName: apiServerName };
  }

  async fetchBgpPassword(request: BgpPasswordRequest): Promise<{ readonly password: string }> {
    return { password: await this.#resources.passwords.provide(request) };
  }

  /** Null unless a controller runs here and has a view of Kubernetes. */
  async describe(name: string): Promise<readonly ServiceDescription[] | null> {
    return this.#controller?.process.describe(name) ?? null;
  }

  #error(): string | null {
    const { state, role } = this.#deps.node.view();
    if (state.kubernetes === undefined || role !== 'leader') return null;
    if (this.#tokens.tokenOf(state.kubernetes) === null) return noToken;
    return this.#controller?.process.report.error ?? null;
  }

  /**
   * Defers the update to a timer, so that it never delays the messages that Raft is about to send.
   */
  #schedule(): void {
    this.#tokens.update();
    this.#resources.passwords.update();
    if (this.#controller === null && this.#tenure() === null) return;
    this.#timer ??= this.#deps.clock.after(1, () => {
      this.#timer = null;
      this.#update();
    });
  }

  /**
   * Returns a key for the Raft term and the Kubernetes connection for which a controller should run
   * on this host, or null if none should run.
   */
  #tenure(): string | null {
    const { state, term, ownTermApplied } = this.#deps.node.view();
    if (this.#unsubscribe === null || !ownTermApplied || state.kubernetes === undefined)
      return null;
    return this.#tokens.tokenOf(state.kubernetes) === null
      ? null
      : `${term}/${state.kubernetes.id}`;
  }

  #update(): void {
    const { clock, log, node, startController = (it) => new ControllerProcess(it) } = this.#deps;
    const tenure = this.#tenure();
    this.#vipWatch.update(tenure !== null);
    this.#refreshTimer?.cancel();
    if (tenure !== null && this.#changesWithoutView()) {
      this.#refreshTimer = clock.after(NEEDED_REFRESH_MS, () => this.#update());
    }
    if (this.#controller?.tenure === tenure) {
      this.#controller.process.sync();
      return;
    }
    this.#controller?.process.stop();
    this.#controller = null;
    if (tenure === null) return;
    const process = startController({
      clock,
      log,
      probe: this.#deps.probe,
      findAnswers: this.#deps.findAnswers,
      config: () => (tenure === this.#tenure() ? this.#config() : null),
      allocations: () => (node.view().state.services ?? noServices).allocations,
      assignments: () => (node.view().state.services ?? noServices).assignments,
      former: () => node.view().state.services?.formerAddresses,
      commit: (change) => this.#write(() => this.#commit(tenure, change)),
    });
    this.#controller = { tenure, process };
  }

  /**
   * Whether the controller's configuration can change while the cluster view stays the same, so
   * that it must be refreshed on a timer. Two parts of the configuration come from the members'
   * replies to heartbeats: the members that `kubectl drain` must wait for, and the reason why a VIP
   * has no holder.
   */
  #changesWithoutView(): boolean {
    const { node, unserved } = this.#deps;
    if (node.view().state.kubernetes?.drainHoldImage !== undefined) return true;
    return unserved?.().some(({ state }) => state !== 'not-forwarded') ?? false;
  }

  #config(): ControllerConfig | null {
    const { node, ipOf, accountDir } = this.#deps;
    const { state, selfId } = node.view();
    const { kubernetes: connection, spec } = state;
    const token = connection && this.#tokens.tokenOf(connection);
    if (connection === undefined || !token) return null;
    const resolve = (host: string): string => ipOf(host) ?? host;
    const members = state.members.map(({ id, name, address, joinsAs }) => {
      return { id, name, address: resolve(hostOf(address)), isBackend: joinsAs === 'voter' };
    });
    const port = spec.frontends.find(isKubernetesApi)?.backends.members?.port;
    const onMembers = members.flatMap(({ address, isBackend }) =>
      isBackend && port !== undefined ? [{ address, port }] : [],
    );
    const own = members.find(({ id }) => id === selfId)?.address;
    const backends = new Set<string>();
    for (const frontend of spec.frontends) {
      for (const { address } of frontend.backends.static) backends.add(address);
    }
    return {
      connection,
      token,
      hasProbeToken: this.#tokens.hasProbeToken(connection),
      pod: accountDir === undefined ? undefined : { accountDir },
      members,
      servers: [...connection.apiServers, ...onMembers].sort(
        (a, b) => Number(b.address === own) - Number(a.address === own),
      ),
      pools: spec.pools ?? [],
      vips: spec.vips.map(({ address }) => address),
      openVips: this.#vipWatch.view(),
      backends: [...backends].map(resolve),
      excludedIds: state.services?.excludedIds ?? [],
      nodeIds: state.services?.nodeIds ?? [],
      notReadyIds: state.services?.notReadyIds ?? [],
      memberNodes: connection.memberNodes ?? [],
      findings: state.services?.findings ?? noFindings,
      format: clusterFormatVersion(state),
      unserved: this.#deps.unserved?.(),
      standingBy: state.services?.forwarding?.standingBy,
      egressFaults: state.services?.forwarding?.egressFaults,
      neededIds:
        connection.drainHoldImage === undefined
          ? undefined
          : neededMembers(node.raftStatus(), state),
      resources: this.#resources.view(),
      lan: this.#deps.lan?.view(),
      ...this.deadNodes.facts(),
      invitation: this.#invitation.view(state),
    };
  }

  async #commit(tenure: string, change: Change): Promise<void> {
    const { node } = this.#deps;
    const { kubernetes } = node.view().state;
    if (kubernetes === undefined || tenure !== this.#tenure())
      throw new Error('the controller was replaced');
    if (change.type === 'set-allocations') await node.propose(change);
    else if (change.type === 'resources') await this.#resources.commit(change);
    else if (change.type === 'lan-requests') this.#deps.lan?.request(change.requests);
    else if (change.type === 'kubelets') this.deadNodes.setKubelets(change.kubelets);
    else if (change.type === 'endpoint-map')
      this.deadNodes.setMap(change.map === null ? null : Buffer.from(change.map, 'base64'));
    else if (change.type === 'speaker-token')
      await this.#invitation.register(node.view().state, change.token);
    else if (change.type === 'member-nodes')
      await this.#propose({ ...kubernetes, memberNodes: change.memberNodes }, kubernetes.id);
    else if (change.type === 'discovery')
      await this.#propose({ ...kubernetes, ...change.discovery }, kubernetes.id);
    else {
      await this.#propose({ ...kubernetes, tokenHash: hashToken(change.token) }, kubernetes.id);
      this.#tokens.set(kubernetes, change);
    }
  }

  async #propose(connection: KubernetesConnection | null, expectedId = ''): Promise<void> {
    await this.#deps.node.propose({ type: 'set-kubernetes', connection, expectedId });
  }
}
