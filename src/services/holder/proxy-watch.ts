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
import { ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { hostOf } from '../../cluster/assign.ts';
import { faultOf, hasSeenProxy, type ProxyHealth } from '../../cluster/grants/forwarding.ts';
import { type ClusterState, emptyState, memberById } from '../../cluster/state/state.ts';
import { hasVipServices } from '../../cluster/state/vip-services.ts';
import { MAX_REFUSALS, type ProxyReport } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { type HttpGet, probeLocalEndpoints, probeProxy } from './proxy-probes.ts';

const PROBE_EVERY_MS: Millis = 2_000;
/** Once a `healthCheckNodePort` has reported a local endpoint, it is probed only this often. */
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
}

export type ProxyKind = 'kube-proxy' | 'cilium' | 'unknown';

/** The probing of one Service's `healthCheckNodePort`. */
interface PortCheck {
  readonly port: number;
  readonly vip: string;
  dueAt: Millis;
  hasAnswered: boolean;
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
   * Set once any `healthCheckNodePort` has answered. Until then, a silent port is no fault: the
   * proxy may serve these ports on another address, or not at all.
   */
  servesPorts: boolean;
  isKubeProxy?: boolean;
  kind?: ProxyKind;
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

  /**
   * Whether the proxy is known to keep its connections in conntrack. To keep connections alive when
   * a VIP moves, the agent must list them. It cannot list those of an eBPF proxy such as Cilium,
   * which has tables of its own.
   */
  usesConntrack(): boolean {
    return this.kind() === 'kube-proxy';
  }

  /** Like {@link usesConntrack}, but undefined for a proxy that is not recognized. */
  knownConntrackUse(): boolean | undefined {
    return { 'kube-proxy': true, cilium: false, unknown: undefined }[this.kind() ?? 'unknown'];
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
      await this.#probePorts(evidence, get);
      this.#probeAfter(evidence, get, (round) => atBeat(this.#deps.clock, PROBE_EVERY_MS, round));
    });
  }

  async #probeHealth(evidence: Evidence, get: HttpGet): Promise<void> {
    const before = evidence.report.health;
    const seen = await probeProxy(get, before === 'ready', (isKubeProxy) => {
      evidence.isKubeProxy = isKubeProxy;
    });
    if (evidence.isKubeProxy) evidence.kind = 'kube-proxy';
    else evidence.kind = this.#deps.hasInterface?.(ciliumInterface) ? 'cilium' : 'unknown';
    const hasRules = before === 'ready' || before === 'failing';
    const health = seen !== 'ready' && hasRules ? 'failing' : seen;
    if (health === before) return;
    evidence.report = { ...evidence.report, health };
    this.#deps.log[health === 'failing' ? 'warn' : 'info']('services.proxy-health', { health });
  }

  async #probePorts(evidence: Evidence, get: HttpGet): Promise<void> {
    const { clock } = this.#deps;
    // In nftables mode, kube-proxy serves a `healthCheckNodePort` only on the node's address in the
    // Service's IP family. So if the member's address is IPv4, the silence of an IPv6 Service's
    // port there is no fault; see `isExpected` below.
    const host = hostOf(memberById(this.#state, this.#selfId)?.address ?? '');
    evidence.checks = this.#currentChecks(evidence.checks);
    const due = [...evidence.checks.values()]
      .filter(({ dueAt }) => dueAt <= clock.now())
      .sort((a, b) => a.dueAt - b.dueAt)
      .slice(0, MAX_PORTS_PER_ROUND);
    const isExpected = ({ vip }: PortCheck): boolean => ipFamily(vip) === ipFamily(host);
    const probe = async (check: PortCheck): Promise<void> => {
      const endpoints = await probeLocalEndpoints(get, host, check.port);
      check.dueAt = clock.now() + (endpoints ? RECHECK_MS : 0);
      if (endpoints !== null) {
        check.hasAnswered = true;
        evidence.servesPorts = true;
        check.misses = endpoints > 0 ? 0 : check.misses + 1;
      } else if (evidence.servesPorts && !check.hasAnswered && isExpected(check)) check.misses++;
    };
    await Promise.all(due.map(probe));
    const unserved = [...evidence.checks]
      .filter(([, { misses }]) => misses >= MISSES_TO_REPORT)
      .map(([address]) => address);
    evidence.report = { ...evidence.report, unserved: unserved.slice(0, MAX_REFUSALS) };
  }

  #currentChecks(former: ReadonlyMap<string, PortCheck>): ReadonlyMap<string, PortCheck> {
    const checks = new Map<string, PortCheck>();
    this.#state.services?.allocations.forEach(({ healthCheckPort: port, localMembers }, vip) => {
      if (port === undefined || !localMembers?.includes(this.#selfId)) return;
      const known = former.get(vip);
      checks.set(
        vip,
        known?.port === port ? known : { port, vip, dueAt: 0, hasAnswered: false, misses: 0 },
      );
    });
    return checks;
  }
}
