/**
 * What every member does about silent nodes: it probes them, works out nftables rules from its own
 * copy of the endpoint map, and installs those rules. The leader decides only whether to reset the
 * open connections to an unreachable node.
 */

import type { Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { inSlices } from '../../base/slices.ts';
import type { MemberKubelet, NodePlan, Target } from '../../cluster/avoidance.ts';
import { Enforcer, type EnforcerDeps } from './enforcer.ts';
import type { MapStore } from './map-store.ts';
import { isDown, NodeWatch, type NodeWatchDeps } from './node-watch.ts';
import { Orphans, type OrphansDeps } from './orphans.ts';
import {
  type LocalProxy,
  noOutcome,
  type Outcome,
  Planner,
  type PlannerInput,
  type Suspect,
} from './planner.ts';
import { mergePlans } from './validate.ts';

const PROXY_REFRESH_MS: Millis = 5_000;

export interface AvoidingMemberDeps
  extends EnforcerDeps,
    OrphansDeps,
    Omit<NodeWatchDeps, 'isFrozen' | 'hasReported'> {
  readonly store: MapStore;
  readonly proxyKind: () => Omit<LocalProxy, 'settings'>;
  /** Reads the settings of the kube-proxy on this node. The promise never rejects. */
  readonly proxySettings: (nodeAddress: string) => Promise<LocalProxy['settings']>;
}

export interface Situation {
  readonly silent: readonly MemberKubelet[];
  /** Whether the leader has already failed to reach the `silent` nodes. */
  readonly isCorroborated: boolean;
  /** This member's own Node; undefined if it is not a Kubernetes Node, or has no endpoint map. */
  readonly self: MemberKubelet | undefined;
  readonly avoids: boolean;
  /**
   * API servers to probe in addition to those in the endpoint map. The map's own list is not
   * enough, because an API server that shuts down is removed from it.
   */
  readonly apiServers: readonly Target[];
}

export class AvoidingMember {
  readonly #deps: AvoidingMemberDeps;
  readonly #watch: NodeWatch;
  readonly #enforcer: Enforcer;
  readonly #orphans: Orphans;
  #planner: Planner | null = null;
  #isPlanning = false;
  #outcome = noOutcome;
  #enforced: { readonly outcome: Outcome; readonly plans: readonly NodePlan[] } | null = null;
  #proxy: LocalProxy = { kind: 'none', hasCilium: false, settings: null };
  #proxyReadAt = Number.NEGATIVE_INFINITY;

  constructor(deps: AvoidingMemberDeps) {
    this.#deps = deps;
    this.#watch = new NodeWatch({
      ...deps,
      isFrozen: () => deps.store.isFrozen,
      hasReported: (node) =>
        this.suspects.some(
          (it) => it.kubelet.node === node && it.state === 'returning' && !it.affectsClients,
        ),
    });
    this.#enforcer = new Enforcer(deps);
    this.#orphans = new Orphans(deps);
  }

  /** The nodes that are suspected of being dead. The same array is returned until they change. */
  get suspects(): readonly Suspect[] {
    return this.#outcome.suspects;
  }

  /** Why this host's rules do not avoid all dead endpoints; empty if they do. */
  get problem(): string {
    return this.#enforcer.failure || (this.suspects.find((it) => it.problem)?.problem ?? '');
  }

  /** Call at each change, and regularly while there are suspects. Then call {@link enforce}. */
  update({ silent, isCorroborated, self, avoids, apiServers }: Situation): void {
    const { store } = this.#deps;
    if (self !== undefined) this.#orphans.check(store.map, self.node);
    this.#watch.setSilent(silent, isCorroborated);
    const verdicts = this.#watch.verdicts();
    // Start reading kube-proxy's settings now, while the silent nodes are still being probed.
    // Steering needs those settings, so the very first rules can then already steer.
    if (silent.length + verdicts.length > 0) this.#readProxy(avoids ? self : undefined);
    if (verdicts.length === 0) this.#dropPlan();
    else if (!this.#isPlanning) void this.#plan({ verdicts, self, proxy: this.#proxy, avoids });
    if (this.suspects.some((it) => it.addresses))
      store.checkApi([...this.#outcome.apiServers, ...apiServers]);
  }

  /** @param plans what the leader has sent about each dead node */
  enforce(plans: readonly NodePlan[]): void {
    const outcome = this.#outcome;
    if (this.#enforced?.outcome === outcome && this.#enforced.plans === plans) return;
    this.#enforced = { outcome, plans };
    const hasProxy = this.#proxy.kind !== 'none';
    const own = outcome.suspects.map((suspect): NodePlan => {
      const plan = plans.find(({ node }) => isDown(suspect) && node === suspect.kubelet.node);
      const { resetPods = suspect.vacated, resetHosts = [] } =
        suspect.state === 'unreachable' && plan ? plan : {};
      // A member without an endpoint map cannot work out what to avoid, so it uses the list in the
      // leader's plan.
      const avoided = this.#deps.store.map === null ? (plan?.avoided ?? []) : suspect.avoided;
      return { ...suspect.kubelet, avoided: hasProxy ? avoided : [], resetPods, resetHosts };
    });
    const { steered, hairpins } = hasProxy ? outcome : noOutcome;
    const rules = { ...mergePlans(own), steered, hairpins };
    // List the nodes that are being avoided. A node that is back and has reported its pods is not
    // among them, even though the rules for its old pods stay for a while.
    const nodes = outcome.suspects.flatMap((it, at) =>
      own[at]?.avoided.length && (isDown(it) || it.affectsClients) ? it.kubelet.node : [],
    );
    const isEmpty = Object.values(rules).every(({ length }) => length === 0);
    this.#enforcer.set(isEmpty ? null : { nodes, rules });
  }

  stop(): void {
    this.#watch.stop();
    this.#dropPlan();
    this.enforce([]);
  }

  #dropPlan(): void {
    this.#planner = null;
    this.#outcome = noOutcome;
  }

  /**
   * Works out the rules in short slices of time. Computing a large plan in one go would block the
   * thread, and delay the renewal of the lease.
   */
  async #plan(input: PlannerInput): Promise<void> {
    const { clock, log, store, onChange } = this.#deps;
    const planner = this.#planner ?? new Planner();
    this.#planner = planner;
    this.#isPlanning = true;
    const work = planner.plan(input, store.map, store.ageMs, clock.now());
    const outcome = await inSlices(clock, work).catch((error: unknown) => {
      log.warn('services.avoidance-failed', { reason: describeError(error) });
      store.setMap(null, 0);
      return noOutcome;
    });
    this.#isPlanning = false;
    if (this.#planner !== planner || outcome === this.#outcome) return;
    this.#outcome = outcome;
    onChange();
  }

  #readProxy(self: MemberKubelet | undefined): void {
    const { clock, proxyKind, proxySettings, onChange } = this.#deps;
    const sinceMs = clock.now() - this.#proxyReadAt;
    if (sinceMs < PROXY_REFRESH_MS) return;
    this.#proxy = { ...proxyKind(), settings: this.#proxy.settings };
    if (self === undefined || this.#proxy.kind === 'none') return;
    this.#proxyReadAt = clock.now();
    void proxySettings(self.address).then((settings) => {
      // If kube-proxy's settings cannot be read now, keep those that were read a moment ago.
      // kube-proxy may only be restarting, and its rules stay in the kernel meanwhile, so the old
      // settings still describe them.
      if (settings === null && sinceMs < 2 * PROXY_REFRESH_MS) return;
      this.#proxy = { ...this.#proxy, settings };
      onChange();
    });
  }
}
