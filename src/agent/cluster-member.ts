/**
 * Connects the Raft node to this host's VIPs and load balancer, through `Duties`, which derives
 * what the host must do from the node's state. The simulator and the startup's warm-up (warm-up/)
 * run the same class with a kernel and network of their own.
 */
import type { Millis, Timer } from '../base/clock.ts';
import { queueAfterRest } from '../base/slices.ts';
import { MANY_VIPS } from '../base/thresholds.ts';
import { Duties, type DutiesDeps } from '../cluster/duties.ts';
import { type GrantHolder, Grants } from '../cluster/grants/grants.ts';
import { isCutOff } from '../cluster/node/cut-off.ts';
import { ClusterNode } from '../cluster/node/node.ts';
import type { NodeOptions, NodePorts } from '../cluster/node/parts.ts';
import { Returns } from '../cluster/returns.ts';
import { AGENT_MARGIN_MS } from '../cluster/timing/timing.ts';
import type { PoolRank } from '../raft/message.ts';
import type { LeaseView } from '../raft/types.ts';
import { ProxyWatch, type ProxyWatchDeps } from '../services/holder/proxy-watch.ts';
import { ServiceVips, type ServiceVipsDeps } from '../services/holder/service-vips.ts';
import {
  UntranslatedFlows,
  type UntranslatedFlowsDeps,
} from '../services/holder/untranslated-flows.ts';
import { LocalVips, type LocalVipsDeps } from '../vip/agent/local-vips.ts';
import { QuietPeriod } from '../vip/agent/quiet-period.ts';
import { UnreachedHolder } from '../vip/agent/unreached-holder.ts';

/**
 * After this host has claimed or released a VIP, checks of its interfaces and rules wait this long,
 * to leave the CPU to the VIP's move.
 */
export const CLAIM_MS: Millis = 60;

export interface ClusterMemberDeps
  extends Omit<NodePorts, 'sink'>,
    Pick<
      ServiceVipsDeps,
      'responders' | 'ipOf' | 'openClaimSource' | 'avoidedIds' | 'probePort' | 'probeAgent'
    >,
    Omit<LocalVipsDeps, 'view' | 'promiseMs' | 'onChange' | 'placeLater' | 'extender'>,
    Pick<ProxyWatchDeps, 'httpGet' | 'whyCiliumIsUnreadable'>,
    Pick<UntranslatedFlowsDeps, 'endUntranslated'>,
    Pick<DutiesDeps, 'balance'> {
  readonly options: NodeOptions;
  /**
   * In simulations, this object receives the leader's grants for Service VIPs, instead of {@link
   * ClusterMember.serviceVips}.
   */
  readonly grantHolder?: GrantHolder;
  readonly connectingIds?: () => readonly string[];
  readonly refusingIds?: () => readonly string[];
  readonly gatewayRanks?: () => readonly PoolRank[];
  /** Called with each lease before it is acted on. */
  readonly onLease?: (lease: LeaseView) => void;
  /** Called after a change of this host's interfaces, addresses or routing has been processed. */
  readonly onHostChange?: () => void;
  /** Calls back after this event-loop turn, before further input is handled. */
  readonly afterTurn: (callback: () => void) => void;
  /**
   * Wraps the code that reacts to an ARP or NDP reply, so that its exceptions can be caught.
   * Without a wrapper, such an exception ends the process.
   */
  readonly guarded?: (act: () => void) => void;
}

export class ClusterMember {
  readonly node: ClusterNode;
  readonly vips: LocalVips;
  readonly serviceVips: ServiceVips;
  readonly proxyWatch: ProxyWatch;
  readonly grants: Grants;
  readonly unreached: UnreachedHolder;
  readonly #deps: ClusterMemberDeps;
  readonly #duties: Duties;
  readonly #untranslated: UntranslatedFlows;
  readonly #hostCheck: QuietPeriod;
  #queuedCheck: Timer | null = null;
  #queuedNotify: Timer | null = null;

  /** Only creates the member's parts. Nothing runs until `start` is called. */
  constructor(deps: ClusterMemberDeps) {
    const { clock, balance, onLease, onHostChange, guarded = (act) => act() } = deps;
    this.#deps = deps;
    const promiseMs = (): Millis => this.node.timing().timing.promiseMs;
    const returns = new Returns({
      view: () => this.node.view(),
      promiseMs,
      onFormerLeader: () => this.vips.announceAgain(),
      onNotice: (notice) => (deps.grantHolder ?? this.serviceVips).notice?.(notice),
    });
    this.vips = new LocalVips({
      ...deps,
      promiseMs,
      view: () => this.node.view(),
      extender: {
        leaseUntil: (term) => this.node.mandates.leaseUntil(term),
        setFenceOpen: (isOpen) => this.node.mandates.setFenceOpen(isOpen),
      },
      onChange: () => guarded(() => this.#duties.hostChanged()),
      placeLater: () => this.#hostCheck.actLater(),
    });
    this.unreached = new UnreachedHolder({
      clock,
      holds: (address) => this.vips.vip.holds(address),
      onChange: () => this.#duties.hostChanged(),
    });
    this.#duties = new Duties({
      clock,
      balance,
      marginMs: AGENT_MARGIN_MS,
      vip: this.vips,
      problem: (state) => this.vips.place(state),
      misplacement: () => this.vips.misplacement(),
      impairment: () => this.vips.impairment() ?? this.unreached.reason,
      routeRank: () => deps.routing?.ranks().controlPlane,
    });
    const update = (lease: LeaseView): void => {
      onLease?.(lease);
      this.#duties.update(lease);
      this.vips.confirmed(lease.provenAt);
      this.grants.update();
    };
    this.node = new ClusterNode(deps.options, {
      ...deps,
      sink: { update },
      transport: {
        send: (message) => this.grants.send(message),
        setPeers: (peers) => deps.transport.setPeers(peers),
      },
      onMessage: (message) => {
        this.grants.received(message);
        returns.heard(message);
      },
    });
    this.proxyWatch = new ProxyWatch({
      ...deps,
      hasInterface: (name) => this.serviceVips.places().links.some((it) => it.name === name),
    });
    this.serviceVips = new ServiceVips({
      ...deps,
      selfId: deps.options.selfId,
      canForward: (address) => this.proxyWatch.canForward(address),
      isCutOff: () => isCutOff(this.node),
    });
    this.#untranslated = new UntranslatedFlows({
      ...deps,
      selfId: deps.options.selfId,
      usesConntrack: () => this.proxyWatch.usesConntrack(),
    });
    this.serviceVips.onChange((transition) => this.#untranslated.noteTransition(transition));
    this.vips.vip.onChange((transition) => this.#untranslated.noteTransition(transition));
    this.grants = new Grants({
      clock,
      log: deps.log,
      rng: deps.rng,
      node: this.node,
      holder: deps.grantHolder ?? this.serviceVips,
      proxy: this.proxyWatch,
      poolRanks: () => [...(deps.routing?.ranks().pools ?? []), ...(deps.gatewayRanks?.() ?? [])],
      isWithdrawing: () => this.vips.isWithdrawing(),
      connectingIds: deps.connectingIds,
      refusingIds: deps.refusingIds,
      onGrant: (deadline) => this.vips.extendGrant(deadline),
      send: (message) => deps.transport.send(returns.withNotice(message)),
    });
    const notify = (): void => {
      this.#queuedNotify = null;
      this.serviceVips.hostChanged();
      onHostChange?.();
    };
    const check = (): void => {
      const wasQueued = this.#queuedCheck !== null;
      this.#queuedCheck = null;
      this.#duties.hostChanged();
      if (wasQueued) this.#queuedNotify ??= queueAfterRest(clock, notify);
      else if (this.#queuedNotify === null) notify();
    };
    this.#hostCheck = new QuietPeriod(clock, CLAIM_MS, () => {
      // Choosing the interfaces of many VIPs is slow, so it gets its own turn of the event loop.
      if (this.vips.carried().length > MANY_VIPS)
        this.#queuedCheck ??= queueAfterRest(clock, check);
      else if (this.#queuedCheck === null) check();
    });
  }

  /**
   * Removes the VIPs that an earlier agent has left (rule R11 in docs/design/lease.md). Call this
   * before any VIP is claimed.
   */
  clean(): void {
    this.vips.start();
    this.serviceVips.start();
  }

  start(): void {
    const { table, afterTurn } = this.#deps;
    this.#duties.attach(this.node);
    this.node.onView((view) => this.unreached.viewChanged(view));
    this.node.onView(() => this.grants.update());
    this.node.onView(({ state }) => this.#untranslated.follow(state));
    table.watch(() => {
      // If this host has many VIPs, it adds and removes them in batches, and the kernel reports
      // each batch as a change. The check of the host's interfaces is then postponed, so that it
      // does not run once for each batch.
      if (this.vips.carried().length > MANY_VIPS) this.#hostCheck.actLater();
      else this.#hostCheck.act();
    });
    this.vips.vip.onChange(() => this.#hostCheck.begin());
    this.node.onView(({ role }) => {
      // A candidate probes whether another host already answers for the VIPs. The probe is sent
      // right after this turn of the event loop. Any earlier, it would delay the vote requests. Any
      // later, a first claim would have to wait for the replies.
      const campaigns = role === 'pre-candidate' || role === 'candidate';
      if (campaigns) afterTurn(() => this.vips.probeForConflicts());
    });
    this.node.start();
    this.#duties.finishBalancing();
  }

  /** Call this when a BGP session, the process that announces routes, or an uplink has changed. */
  routingChanged(): void {
    this.#hostCheck.act();
  }

  /** Stops watching the host. From now on, VIPs can only be released. */
  stopMonitoring(): void {
    this.#hostCheck.close();
    this.#queuedCheck?.cancel();
    this.#queuedNotify?.cancel();
    this.vips.stopMonitoring();
    this.proxyWatch.stop();
    this.#untranslated.stop();
  }
}
