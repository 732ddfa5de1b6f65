/**
 * Watches whether this node can forward Service traffic to the pods. That is the job of the
 * *service proxy*, usually kube-proxy.
 *
 * After a reboot, n1's agent may run long before n1's kube-proxy does, and a VIP on n1 would
 * attract clients only to drop them. So each agent probes the proxy's health endpoint. It also
 * probes the `healthCheckNodePort` of each `Local` Service that has a pod on its node, to see
 * whether the proxy knows that pod. The agent reports the results to the leader, which places VIPs
 * accordingly.
 *
 * Nothing is probed unless the cluster is connected to Kubernetes and has addresses for Services.
 */
import { atBeat, type Clock, type Millis, type Timer } from '../../base/clock.ts';
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { hostOf } from '../../cluster/assign.ts';
import { faultOf, hasSeenProxy, type ProxyHealth } from '../../cluster/grants/forwarding.ts';
import { type ClusterState, emptyState, memberById } from '../../cluster/state/state.ts';
import { hasVipServices, vipsWithServices } from '../../cluster/state/vip-services.ts';
import { MAX_REFUSALS, type ProxyReport } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { type HttpGet, hasLeftIpvsMode, probeLocalEndpoints, probeProxy } from './proxy-probes.ts';

const PROBE_EVERY_MS: Millis = 2_000;
/**
 * Once a `healthCheckNodePort` has reported a local endpoint, it is probed only this often. So are
 * the metrics of a ready proxy that has not been recognized as kube-proxy.
 */
const RECHECK_MS: Millis = 30_000;
const MAX_PORTS_PER_ROUND = 16;
/**
 * After this many probes of a Service's `healthCheckNodePort` have found no local endpoint, the
 * agent tells the leader that this node cannot serve the Service's VIP. A single such probe means
 * little, because Holdfast may learn of a new pod a moment before the proxy does.
 */
const MISSES_TO_REPORT = 2;
export const ciliumInterface = 'cilium_host';

export interface ProxyWatchDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Absent in simulations. Nothing is then probed or reported. */
  readonly httpGet?: HttpGet;
  readonly hasInterface?: (name: string) => boolean;
  /** Why the agent cannot list Cilium's connections, or null. Called only where Cilium runs. */
  readonly whyCiliumIsUnreadable?: () => string | null;
}

export type ProxyKind = 'kube-proxy' | 'cilium' | 'unknown';

/** The probing of one Service's `healthCheckNodePort`. */
interface PortCheck {
  readonly port: number;
  readonly vip: string;
  dueAt: Millis;
  /** Whether any probe has got an answer. */
  hasAnswered: boolean;
  /** Whether the last probe has got an answer at the member's address. */
  answers: boolean;
  misses: number;
}

/**
 * What the probes have found. All of it is forgotten if the cluster is connected to Kubernetes
 * again, because that may be another cluster with another proxy.
 */
interface Evidence {
  readonly connectionId: string;
  report: ProxyReport & { readonly health: ProxyHealth };
  /** By VIP, the `Local` Services that have an endpoint on this node. */
  checks: ReadonlyMap<string, PortCheck>;
  /**
   * Whether the proxy served any `healthCheckNodePort` at the member's address when it last ran. If
   * not, a silent port is no fault: the proxy may serve these ports on another address, or not at
   * all.
   */
  servesPorts: boolean;
  isKubeProxy?: boolean;
  /** The families whose rules kube-proxy has written. The rules outlast a restart of kube-proxy. */
  readonly syncedFamilies: Set<IpFamily>;
  /** The VIPs of the other family, if kube-proxy serves some VIPs but not these. */
  withoutRules: readonly string[];
  /** When the metrics, which show `isKubeProxy`, were last read. */
  metricsReadAt: Millis;
  /** What kube-proxy last said of its mode. It is asked only while `needsMode` is set. */
  hasLeftIpvsMode: boolean;
  /** Set by {@link ProxyWatch.hasLeftIpvsMode}, and cleared when kube-proxy is asked. */
  needsMode: boolean;
  kind?: ProxyKind;
  /** The last result of `whyCiliumIsUnreadable`; absent with any other proxy. */
  whyUnreadable?: string | null | undefined;
  timer: Timer | null;
}

export class ProxyWatch {
  readonly #deps: ProxyWatchDeps;
  #state: ClusterState = emptyState;
  #selfId: NodeId = '';
  /**
   * The results of the probes; null while there is nothing to watch. When the connection to
   * Kubernetes changes, {@link follow} replaces this object, and the probes for the old one stop.
   */
  #evidence: Evidence | null = null;
  #isStopped = false;

  constructor(deps: ProxyWatchDeps) {
    this.#deps = deps;
  }

  /** Call after each change of the cluster state. */
  follow(state: ClusterState, selfId: NodeId): void {
    const { httpGet } = this.#deps;
    if (httpGet === undefined || this.#isStopped) return;
    this.#state = state;
    this.#selfId = selfId;
    const isNeeded =
      (state.spec.pools !== undefined || hasVipServices(state.spec)) &&
      memberById(state, selfId)?.joinsAs !== 'witness';
    const connectionId = isNeeded ? state.kubernetes?.id : undefined;
    if (connectionId === this.#evidence?.connectionId) return;
    this.#evidence?.timer?.cancel();
    this.#evidence = null;
    if (connectionId === undefined) return;
    this.#evidence = {
      connectionId,
      report: { health: 'pending', unserved: [] },
      checks: new Map(),
      servesPorts: false,
      syncedFamilies: new Set(),
      withoutRules: [],
      metricsReadAt: 0,
      hasLeftIpvsMode: false,
      needsMode: false,
      timer: null,
    };
    this.#probeAfter(this.#evidence, httpGet, (round) => this.#deps.clock.after(0, round));
  }

  /** What this member tells the leader about its proxy; undefined while nothing is probed. */
  report(): Evidence['report'] | undefined {
    return this.#evidence?.report;
  }

  /**
   * Whether this host can forward the VIP's traffic now, judged without the leader. A proxy that
   * was ready and has failed since still counts as forwarding, because its rules stay in the
   * kernel.
   */
  canForward(address: string): boolean {
    const report = this.report();
    if (report === undefined) return true;
    if (report.health === 'pending' || report.unserved.includes(address)) return false;
    return faultOf(report.health, hasSeenProxy(this.#state), true) !== 'proxy-not-synced';
  }

  /** Which proxy runs on this node; undefined until the first probe. */
  kind(): ProxyKind | undefined {
    return this.#evidence?.kind;
  }

  /** Whether the proxy is known to keep its connections in conntrack, which Cilium does not. */
  usesConntrack(): boolean {
    return this.kind() === 'kube-proxy';
  }

  /**
   * Whether the agent can list the proxy's connections, as it must in order to keep them alive when
   * a VIP returns to this host. Undefined for a proxy that is not recognized.
   */
  knownConntrackUse(): boolean | undefined {
    const cilium = this.#evidence?.whyUnreadable === null;
    return { 'kube-proxy': true, cilium, unknown: undefined }[this.kind() ?? 'unknown'];
  }

  /** If the proxy is Cilium and the agent cannot list its connections, the reason. */
  whyUnreadable(): string | null {
    return this.#evidence?.whyUnreadable ?? null;
  }

  /**
   * Whether kube-proxy has said that it runs in another mode than IPVS. Few nodes ever need to know
   * that, so kube-proxy is asked only in the round after a call. Call this periodically.
   */
  hasLeftIpvsMode(): boolean {
    if (this.#evidence === null) return false;
    this.#evidence.needsMode = true;
    return this.#evidence.hasLeftIpvsMode;
  }

  /**
   * Ends the probes. The last report stays, because the leader takes a member without a report for
   * healthy, and would think that a faulty proxy had recovered.
   */
  stop(): void {
    this.#isStopped = true;
    this.#evidence?.timer?.cancel();
  }

  #probeAfter(evidence: Evidence, get: HttpGet, wait: (round: () => void) => Timer): void {
    if (evidence !== this.#evidence || this.#isStopped) return;
    evidence.timer = wait(async () => {
      await this.#probeHealth(evidence, get);
      await this.#probeMode(evidence, get);
      await this.#probePorts(evidence, get);
      this.#probeAfter(evidence, get, (round) => atBeat(this.#deps.clock, PROBE_EVERY_MS, round));
    });
  }

  async #probeHealth(evidence: Evidence, get: HttpGet): Promise<void> {
    const before = evidence.report.health;
    // A restart can fall between two probes, as when the operator has just made kube-proxy's
    // metrics reachable. So missing metrics are looked for again, even if the proxy stays ready.
    const now = this.#deps.clock.now();
    const isKnown = evidence.isKubeProxy === true || now - evidence.metricsReadAt < RECHECK_MS;
    const skipsMetrics =
      before === 'ready' && isKnown && this.#vipsByRules(evidence).withoutRules === undefined;
    const seen = await probeProxy(get, skipsMetrics, (isKubeProxy, synced) => {
      evidence.isKubeProxy = isKubeProxy;
      evidence.metricsReadAt = now;
      for (const family of synced) evidence.syncedFamilies.add(family);
    });
    if (evidence.isKubeProxy) evidence.kind = 'kube-proxy';
    else evidence.kind = this.#deps.hasInterface?.(ciliumInterface) ? 'cilium' : 'unknown';
    evidence.whyUnreadable =
      evidence.kind === 'cilium' ? this.#deps.whyCiliumIsUnreadable?.() : undefined;
    const { withRules, withoutRules = [] } = this.#vipsByRules(evidence);
    const servesNoVip = withRules === undefined && withoutRules.length > 0;
    evidence.withoutRules = servesNoVip ? [] : withoutRules;
    const hasRules = before === 'ready' || before === 'failing';
    let health: ProxyHealth = seen !== 'ready' && hasRules ? 'failing' : seen;
    if (servesNoVip) health = seen === 'ready' ? 'starting' : seen;
    if (health === before) return;
    evidence.report = { ...evidence.report, health };
    this.#deps.log[health === 'failing' ? 'warn' : 'info']('services.proxy-health', { health });
  }

  /**
   * kube-proxy writes the rules of each IP family separately. Its IPv4 half may fail, while its
   * IPv6 half succeeds because it has nothing to write. So if only one family has synchronized,
   * this divides the VIPs into those of that family and the others. Otherwise it returns no list.
   */
  #vipsByRules({ isKubeProxy, syncedFamilies }: Evidence): {
    readonly withRules?: readonly string[];
    readonly withoutRules?: readonly string[];
  } {
    if (!isKubeProxy || syncedFamilies.size !== 1) return {};
    const vips = [
      ...(this.#state.services?.allocations.keys() ?? []),
      ...vipsWithServices(this.#state).map(({ address }) => address),
    ];
    return Object.groupBy(vips, (vip) =>
      syncedFamilies.has(vip.includes(':') ? 6 : 4) ? 'withRules' : 'withoutRules',
    );
  }

  async #probeMode(evidence: Evidence, get: HttpGet): Promise<void> {
    if (!evidence.needsMode || evidence.report.health === 'failing') return;
    evidence.needsMode = false;
    evidence.hasLeftIpvsMode = await hasLeftIpvsMode(get);
  }

  /**
   * A port that has never answered may belong to a Service that the proxy does not know. But the
   * proxy may also have stopped serving such ports at this address: in nftables mode, kube-proxy
   * serves them only at the Node's own address. So the silence of a running proxy counts only while
   * another port answers. A proxy that is down learns of no new Service, so its silence counts if
   * it served the ports before.
   */
  async #probePorts(evidence: Evidence, get: HttpGet): Promise<void> {
    const { clock } = this.#deps;
    // Since version 1.36, and before that in nftables mode, kube-proxy serves a
    // `healthCheckNodePort` only in the Service's IP family. So if the member's address is IPv4,
    // the silence of an IPv6 Service's port there is no fault; see `isExpected` below. That port is
    // then probed at ::1, where an answer says nothing about the ports at the member's address.
    const host = hostOf(memberById(this.#state, this.#selfId)?.address ?? '');
    evidence.checks = this.#currentChecks(evidence.checks);
    const all = [...evidence.checks.values()];
    const due = all
      .filter(({ dueAt }) => dueAt <= clock.now())
      .sort((a, b) => a.dueAt - b.dueAt)
      .slice(0, MAX_PORTS_PER_ROUND);
    const isDown = evidence.report.health === 'failing';
    const isExpected = ({ vip }: PortCheck): boolean => ipFamily(vip) === ipFamily(host);
    const probe = async (check: PortCheck): Promise<void> => {
      let endpoints = await probeLocalEndpoints(get, host, check.port);
      check.answers = endpoints !== null;
      const loopback = ipFamily(check.vip) === 6 ? '::1' : '127.0.0.1';
      if (!isExpected(check)) endpoints ??= await probeLocalEndpoints(get, loopback, check.port);
      check.dueAt = clock.now() + (endpoints ? RECHECK_MS : 0);
      if (endpoints === null && !isExpected(check) && !isDown) check.misses = 0;
      if (endpoints === null) return;
      check.hasAnswered = true;
      check.misses = endpoints > 0 ? 0 : check.misses + 1;
    };
    const answers = (check: PortCheck): boolean => check.answers;
    await Promise.all(due.map(probe));
    const unknown = due.filter((check) => !check.hasAnswered && isExpected(check));
    // The last answer of another port may be older than a change of kube-proxy's configuration.
    const reference = unknown.length > 0 ? (due.find(answers) ?? all.find(answers)) : undefined;
    if (reference !== undefined && !due.includes(reference)) await probe(reference);

    if (!isDown && due.length > 0) evidence.servesPorts = all.some(answers);
    if (reference?.answers || (isDown && evidence.servesPorts)) {
      for (const check of unknown) check.misses++;
    } else if (!isDown && !evidence.servesPorts) {
      for (const check of all.filter(isExpected)) check.misses = 0;
    }
    const withoutEndpoint = all.filter(({ misses }) => misses >= MISSES_TO_REPORT);
    const unserved = [
      ...new Set([...withoutEndpoint.map(({ vip }) => vip), ...evidence.withoutRules]),
    ];
    evidence.report = { ...evidence.report, unserved: unserved.slice(0, MAX_REFUSALS) };
  }

  #currentChecks(former: ReadonlyMap<string, PortCheck>): ReadonlyMap<string, PortCheck> {
    const checks = new Map<string, PortCheck>();
    this.#state.services?.allocations.forEach(({ healthCheckPort: port, localMembers }, vip) => {
      if (port === undefined || !localMembers?.includes(this.#selfId)) return;
      const known = former.get(vip);
      checks.set(
        vip,
        known?.port === port
          ? known
          : { port, vip, dueAt: 0, hasAnswered: false, answers: false, misses: 0 },
      );
    });
    return checks;
  }
}
