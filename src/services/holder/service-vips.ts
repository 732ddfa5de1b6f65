/**
 * The entry point of this directory: holds the Service VIPs that the leader assigns to this host.
 *
 * The *responder* is the eBPF program that answers ARP and NDP for the VIPs, until a deadline. This
 * file loads the responder, and connects the parts that drive it:
 *
 * - keeper.ts decides until when the host holds its VIPs, with or without a grant.
 * - granted-vips.ts *claims* each VIP, that is, makes the responder answer for it.
 * - handover.ts and spreader.ts forward connections to other hosts.
 * - takeover.ts replaces a previous agent's responder. That responder may still serve *sole* VIPs,
 *   which no other member can hold.
 *
 * This file also keeps errors in those parts away from the control-plane VIP, which the same
 * process holds. Suppose that a write to the responder fails on n1. n1's agent does not exit. It
 * closes the responder's fence and *refuses* all Service VIPs, so that the leader moves them to
 * other members. After 10 s, n1 starts afresh.
 */

import type { Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { guardedClock } from '../../base/slices.ts';
import type { GrantedVip, GrantHolder } from '../../cluster/grants/grants.ts';
import { allVips, responderFailed } from '../../cluster/grants/host.ts';
import { RESTART_MS } from '../../cluster/spec/graceful-restart.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import type { GrantNotice, VipReport } from '../../raft/message.ts';
import type { VipRouting } from '../../routing/agent/routing.ts';
import type { VipPlacement, VipTransition } from '../../vip/ports.ts';
import type { EgressRule, Responder, ResponderHost } from '../../vip/responder.ts';
import { Adoption, type AdoptionDeps } from './adoption.ts';
import { type HolderAlarm, holderAlarms } from './alarms.ts';
import { EgressVips } from './egress.ts';
import { GrantedVips, type GrantedVipsDeps } from './granted-vips.ts';
import { ConnectionHandover } from './handover.ts';
import { Keeper } from './keeper.ts';
import { type LinkMembersDeps, memberTables } from './link-members.ts';
import { withOwnerPings } from './owner-pings.ts';
import { PoolInterfaces } from './pool-interfaces.ts';
import { RecentSubnets } from './recent-subnets.ts';
import { problemsOf, refusalsOf, type ServiceProblem, VipReports } from './reports.ts';
import { Spreader, type SpreaderDeps } from './spreader.ts';
import { needsEbpf, Takeover } from './takeover.ts';
import { stateName } from './vip-state.ts';

/** After an error, this host refuses all Service VIPs for this long. */
const RETRY_MS: Millis = 10_000;
/**
 * How long the responder works on after its agent's last sign of life. Routers may send to this
 * host for `RESTART_MS`. The rest covers the time between renewals, and the kernel's margin.
 */
const OUTLAST_MS: Millis = RESTART_MS + 15_000;
const PROLONG_EVERY_MS: Millis = 5_000;
const noVips: readonly string[] = [];

export interface ServiceVipsDeps
  extends Omit<GrantedVipsDeps, 'responder' | 'handover' | 'membersOn' | 'isTakingOver'>,
    Pick<AdoptionDeps, 'openClaimSource'>,
    Pick<SpreaderDeps, 'avoidedIds'>,
    Pick<LinkMembersDeps, 'ipOf' | 'isCutOff' | 'probePort' | 'probeAgent'> {
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
  /** Loads and removes responders. If absent, this host refuses all Service VIPs. */
  readonly responders?: ResponderHost;
  readonly routing?: VipRouting;
}

/**
 * Invariants:
 *
 * - `#granted`, `#handover` and `#spreader` exist together or not at all. {@link #begin} creates
 *   them at a renewal of the deadline. {@link #release} drops them after an error, when the last
 *   pool is deleted, and when the agent stops.
 * - While `#failure` is set, those three are null, the host refuses all VIPs, and the responder
 *   answers for none. The exception is the sole VIPs that a stopping agent leaves behind.
 * - Each VIP that {@link held} lists is in the phase `held` (vip-state.ts).
 */
export class ServiceVips implements GrantHolder {
  readonly #deps: ServiceVipsDeps;
  readonly #listeners: ((transition: VipTransition) => void)[] = [];
  readonly #membersOn: GrantedVipsDeps['membersOn'];
  readonly #adoption: Adoption;
  readonly #keeper: Keeper;
  readonly #takeover: Takeover;
  readonly #reports: VipReports;
  readonly #recentSubnets: RecentSubnets;
  readonly #egressVips = new EgressVips();
  /** Loaded by the first {@link #begin}, and then kept, even after an error. */
  #responder: Responder | null = null;
  /** Repeats {@link #prolong}, from {@link #begin} until the responder is given up. */
  #prolonging: Timer | null = null;
  #handover: ConnectionHandover | null = null;
  #spreader: Spreader | null = null;
  /** Set by the first call of {@link linger}, so that later calls share the same wait. */
  #lingering: Promise<unknown> | null = null;
  /** Set for good by {@link stop}. */
  #isStopped = false;
  /** The NAT rules for egress (egress.ts), as {@link #writeEgress} last gave them to the kernel. */
  #egressRules: readonly EgressRule[] = [];
  #granted: GrantedVips | null = null;
  /** The interfaces for each pool. Set by {@link #findPlaces}, and cleared by {@link #release}. */
  #places: PoolInterfaces | null = null;
  /** The VIPs that the log assigns to this host. {@link #assign} sets them, along with `#state`. */
  #assigned: readonly Allocation[] = [];
  #state: ClusterState = emptyState;
  /**
   * Why this host refuses all Service VIPs, and when it may try again. Set by {@link #fail} and by
   * {@link stop}, and cleared when {@link #begin} succeeds.
   */
  #failure: { readonly reason: string; readonly retryAt: Millis } | null = null;

  constructor(deps: ServiceVipsDeps) {
    const { canForward = () => true } = deps;
    this.#deps = deps;
    this.#reports = new VipReports(deps.clock, deps.selfId);
    this.onChange(({ address, held }) => held && this.#reports.noteHeld(address));
    this.#recentSubnets = new RecentSubnets(deps.clock, () => this.hostChanged());
    this.#membersOn = memberTables({ ...deps, memberCount: () => this.#state.members.length });
    this.#adoption = new Adoption({ ...deps, membersOn: this.#membersOn });
    this.#keeper = new Keeper({
      ...deps,
      adoption: this.#adoption,
      canForward: (address) => this.controlsKernel() && canForward(address),
      target: {
        assign: (vips, state, hasGrant) => this.#assign(vips, state, hasGrant),
        renew: (deadline, grantDeadline) => this.#renew(deadline, grantDeadline),
        withVips: (act) => this.#contain(() => (this.#granted ? act(this.#granted) : undefined)),
        places: () => this.#places,
      },
    });
    this.#takeover = new Takeover({
      ...deps,
      state: () => this.#state,
      places: () => this.places(),
      stage: (vips) => this.#keeper.inherit(vips),
      isStaged: () => this.#isStaged(),
      activate: () => this.#activate(),
    });
  }

  /**
   * Removes or replaces a previous agent's responder. That agent's grant may still be valid, so its
   * responder may still answer for VIPs that this agent knows nothing of.
   */
  start(): void {
    this.#takeover.start();
  }

  /**
   * Whether the new responder is ready to replace the previous agent's. This also writes the egress
   * rules, the NAT rules by which pods connect out from their VIPs, but only when all VIPs have
   * been claimed. A write replaces all of the previous agent's rules, so an earlier one would end
   * the outgoing connections of the VIPs that are not claimed yet.
   */
  #isStaged(): boolean {
    if (this.#granted?.isClaiming() === true) return false;
    this.#contain(() => this.#writeEgress());
    return this.#responder?.egress?.isBusy() !== true;
  }

  /** Attaches the new responder in place of the previous agent's; see takeover.ts. */
  #activate(): readonly string[] | null {
    this.#contain(() => this.#responder?.activate());
    if (this.#granted === null) return null;
    // Announce the VIPs again. The previous responder was still attached when they were first
    // announced, and its fence may have dropped those packets.
    for (const address of this.held()) this.#granted?.controller.defend(address);
    return this.held();
  }

  controlsKernel(): boolean {
    return this.#takeover.isDone();
  }

  assign(vips: readonly GrantedVip[], state: ClusterState): void {
    this.#keeper.assign(vips, state);
  }

  extend(deadline: Millis): void {
    this.#keeper.extend(deadline);
  }

  notice(notice: GrantNotice): void {
    this.#keeper.notice(notice);
  }

  report(): VipReport | undefined {
    if (this.#granted === null || this.#responder === null) return undefined;
    return this.#reports.report({
      state: this.#state,
      standingBy: this.#granted.standingBy(),
      responder: this.#responder,
      links: this.places().links,
      egressRules: this.#egressRules,
    });
  }

  /** Receives the assignments from the keeper, which adds whether this host has a grant. */
  #assign(vips: readonly Allocation[], state: ClusterState, hasGrant: boolean): void {
    const before = this.#state;
    this.#assigned = vips;
    this.#state = state;
    if (state.spec.pools === undefined && vips.length === 0) {
      this.#contain(() => this.#detach());
      return;
    }
    this.#contain(() => this.#granted?.assign(vips, state, hasGrant));
    const hasNewChoices =
      state.services?.allocations !== before.services?.allocations &&
      this.#places?.hasChoicesOf(state) === false;
    if (state.spec !== before.spec || state.members !== before.members || hasNewChoices) {
      this.#contain(() => this.#granted?.setPlaces(this.#findPlaces()));
    }
    if (state !== before) this.#contain(() => this.#followMoves());
  }

  /**
   * Extends the VIPs of `keep` pools until `deadline`, and all others until `grantDeadline`. Also
   * starts this host's work on Service VIPs, at first and after an error.
   */
  #renew(deadline: Millis, grantDeadline: Millis): void {
    this.#contain(() => {
      const granted = this.#granted ?? this.#begin();
      this.#responder?.grant(grantDeadline);
      granted?.extend(deadline);
      this.#followEgress();
      if (granted !== null) void this.#record(granted.soleVips());
    });
  }

  /**
   * Lists the sole VIPs on disk, for the next agent. While the previous agent's responder still
   * serves sole VIPs, that agent's list is left unchanged.
   */
  #record(sole: readonly string[]): Promise<void> | undefined {
    return this.#takeover.hasSoleVips() ? undefined : this.#deps.responders?.soleRecord?.set(sole);
  }

  #followEgress(): void {
    if (!this.#takeover.hasSoleVips() && !this.#isStopped) this.#writeEgress();
  }

  #writeEgress(): void {
    const granted = this.#granted;
    const holds = (address: string): boolean =>
      granted !== null && (granted.controller.holds(address) || granted.isSole(address));
    this.#egressRules = this.#egressVips.rules(this.#state, this.#places, holds);
    this.#responder?.egress?.set(this.#egressRules);
  }

  /**
   * Updates spreading, handovers and egress, after a change of the cluster state or of this host.
   */
  #followMoves(): void {
    if (this.#places === null) return;
    this.#spreader?.follow(this.#state, this.#places);
    this.#handover?.follow(this.#state, this.#places);
    this.#followEgress();
  }

  /** Call when this host's interfaces, addresses or routes have changed. */
  hostChanged(): void {
    this.#contain(() => {
      this.#granted?.setPlaces(this.#findPlaces());
      this.#granted?.controller.check();
      this.#followMoves();
    });
  }

  /** The addresses and pool names that this host cannot hold now, for the leader. */
  refusals(): readonly string[] {
    if (this.#isStopped || this.#deps.responders === undefined) return [allVips];
    if (this.#failure !== null) return [allVips, responderFailed];
    return refusalsOf(this.#places?.refusedPools, this.#granted?.refused());
  }

  /** The Service VIPs for which this host answers now. */
  held(): readonly string[] {
    return this.#granted?.held() ?? [];
  }

  /** The VIP's state on this host, as `service check` prints it; undefined if it has none. */
  stateOf(address: string): string | undefined {
    const state = this.#granted?.stateOf(address);
    return state ? stateName(state) : undefined;
  }

  isGranted(): boolean {
    return this.#keeper.isGranted();
  }

  /**
   * The MAC of the host that answers for a VIP. Known only while this host watches the other
   * members' VIPs because no leader does, as without a quorum (adoption.ts).
   */
  answeringMac(address: string): string | null {
    return this.#adoption.holderOf(address);
  }

  /**
   * The MACs of the interfaces on which this host would hold Service VIPs. The other members need
   * them in order to tell this host's ARP replies from those of a non-member.
   */
  macs(): readonly string[] {
    return this.#state.spec.pools === undefined ? [] : this.places().carrierMacs;
  }

  spreader(): Pick<Spreader, 'isSilent' | 'counts'> | null {
    return this.#spreader;
  }

  places(): PoolInterfaces {
    const { table, config, routing } = this.#deps;
    return this.#places ?? new PoolInterfaces(this.#state, table.links(), config, routing);
  }

  /**
   * Calls `listener` whenever this host starts or stops holding a VIP. Call before the first grant.
   */
  onChange(listener: (transition: VipTransition) => void): void {
    this.#listeners.push(listener);
  }

  /** What this host cannot hold, and why. */
  problems(): readonly ServiceProblem[] {
    const sweepFailure = this.#state.spec.pools === undefined ? null : this.#takeover.failure();
    const reason = sweepFailure ?? this.#failure?.reason;
    if (reason !== undefined) return [{ subject: allVips, reason }];
    return problemsOf(this.#places?.refusedPools, this.#granted?.refused());
  }

  alarms(): readonly HolderAlarm[] {
    return holderAlarms({
      state: this.#state,
      places: this.#places,
      held: () => this.held(),
      contested: this.#granted?.contested() ?? [],
      egressProblem: this.#responder?.egress?.problem() ?? null,
    });
  }

  /**
   * Call before {@link stop}. For a moment after this host's VIPs have moved, clients still send it
   * packets that belong to other hosts' connections. Waits until that has ended.
   */
  async linger(): Promise<void> {
    this.#lingering ??= Promise.all([this.#handover?.linger(), this.#spreader?.linger()]);
    await this.#lingering;
  }

  /**
   * Releases all Service VIPs for good, and removes the responder. If there are sole VIPs, the
   * responder stays and goes on serving those.
   */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#failure = { reason: 'the agent is stopping', retryAt: Number.POSITIVE_INFINITY };
    this.#prolonging?.cancel();
    this.#keeper.stop();
    this.#takeover.stop();
    const sole = this.#release(this.#deps.responders?.soleRecord !== undefined);
    // The takeover has not finished. The previous agent's responder stays, for the next agent.
    if (this.#takeover.hasSoleVips()) return;
    if (sole.length > 0) this.#responder?.leave(sole);
    else this.#responder?.disarm();
    await this.#record(sole.map(({ address }) => address));
  }

  /**
   * Call after {@link stop}. With *egress*, pods connect out with a VIP as their source address. If
   * this host has just given up such a VIP, a late UDP reply can recreate a conntrack entry that
   * keeps the VIP as a pod's source. This deletes such entries, which takes a moment.
   */
  async sweepEgress(): Promise<void> {
    await this.#responder?.egress?.sweepDropped();
  }

  /**
   * Creates the parts that hold VIPs. Returns null if there is no pool, if the pause after an error
   * has not ended, if the previous agent's responder must still stay, or if no responder can be
   * loaded.
   */
  #begin(): GrantedVips | null {
    const { clock } = this.#deps;
    if (this.#state.spec.pools === undefined && this.#assigned.length === 0) return null;
    if (this.#failure !== null && clock.now() < this.#failure.retryAt) return null;
    if (!this.#takeover.allowsResponder()) return null;
    this.#responder ??= this.#load();
    const responder = this.#responder;
    if (responder === null) return null;
    this.#prolong(responder);
    // An earlier error may have left VIPs in the responder. Remove them before the fence opens
    // again.
    responder.arm([]);
    // This throws if another program's tc filter still keeps the responder from running first on an
    // interface. Without the check, this host would accept VIPs each time that it starts afresh
    // after that error, only to drop them again.
    responder.retryBlocked?.();
    const contain = (step: () => void): void => {
      if (this.#granted === granted) this.#contain(step);
    };
    const contained = guardedClock(clock, contain);
    const announcer = this.#deps.routing?.announcer('grant');
    const places = this.#findPlaces();
    const { inherited } = this.#takeover;
    const deps = { ...this.#deps, clock: contained, membersOn: this.#membersOn, inherited };
    const holds = (address: string): boolean => granted.controller.holds(address);
    const link = withOwnerPings({
      ...deps,
      state: () => this.#state,
      membersOf: (name) =>
        this.#places?.links.filter((it) => it.name === name).map(this.#membersOn)[0],
    });
    const hasAdopted = (address: string): boolean => granted.stateOf(address)?.basis === 'adopted';
    const handover = new ConnectionHandover(
      { ...deps, link, table: responder.handovers, holds, hasAdopted },
      places,
    );
    const marker = this.#deps.responders?.marker;
    const lacksGrant = (): boolean => this.#keeper.lacksGrant();
    const spreader = new Spreader(
      { ...deps, link, table: responder.spreads, holds, lacksGrant, marker, contain },
      places,
    );
    const both: GrantedVipsDeps['handover'] = {
      adopt: (address) => handover.adopt(address),
      displace: (address, mac) => handover.displace(address, mac),
      isReady: (address) => handover.isReady(address) && spreader.isReady(address),
    };
    const isTakingOver = (): boolean => this.#takeover.isStaging();
    const granted: GrantedVips = new GrantedVips(
      { ...deps, responder, handover: both, isTakingOver, ...(announcer && { announcer }) },
      places,
    );
    for (const listener of this.#listeners) granted.controller.onChange(listener);
    granted.controller.onChange(() => this.#followEgress());
    this.#granted = granted;
    this.#handover = handover;
    this.#spreader = spreader;
    this.#failure = null;
    this.#followMoves();
    granted.assign(this.#assigned, this.#state, !this.#keeper.lacksGrant());
    return granted;
  }

  /** Keeps the responder from expiring. This needs a timer, because grants may have ended. */
  #prolong(responder: Responder): void {
    const { clock } = this.#deps;
    responder.expireAt(clock.now() + OUTLAST_MS);
    this.#prolonging?.cancel();
    this.#prolonging = clock.after(PROLONG_EVERY_MS, () => this.#prolong(responder));
  }

  #load(): Responder | null {
    try {
      return this.#deps.responders?.create(this.#deps.log, this.#takeover.isStaging()) ?? null;
    } catch (error) {
      this.#fail(needsEbpf(error), Number.POSITIVE_INFINITY);
      return null;
    }
  }

  #findPlaces(): PoolInterfaces {
    const { table, config, log, routing } = this.#deps;
    const links = this.#recentSubnets.addTo(table.links());
    const places = new PoolInterfaces(this.#state, links, config, routing);
    for (const [pool, reason] of places.refusedPools) {
      if (!this.#places?.refusedPools.has(pool) && !places.isAssignOnly(pool))
        log.warn('services.pool-refused', { pool, reason });
    }
    this.#places = places;
    return places;
  }

  /**
   * Runs `act`. If it throws, or the fence turns out to be broken, this host gives up all Service
   * VIPs for a while, and the result is undefined.
   */
  #contain<T>(act: () => T): T | undefined {
    let problem: string | null;
    try {
      const result = act();
      problem = this.#granted?.controller.unfenced() ?? null;
      if (problem === null) return result;
    } catch (error) {
      problem = describeError(error);
    }
    this.#fail(problem, RETRY_MS);
    return undefined;
  }

  #fail(reason: string, retryMs: Millis): void {
    const { clock, log } = this.#deps;
    // If closing the fence fails too, the error ends the agent. That is intended: an agent that
    // went on would tell the leader that it has released VIPs for which its kernel still answers.
    this.#responder?.shut();
    this.#responder?.extendSole(0);
    void this.#record(noVips);
    this.#failure = { reason, retryAt: clock.now() + retryMs };
    log.error('services.holder-failed', { reason });
    try {
      this.#release();
    } catch (error) {
      log.warn('services.release-failed', { reason: describeError(error) });
    }
  }

  /** Releases the VIPs and drops the parts that hold them. Returns the sole VIPs that stay. */
  #release(leavesSole = false): readonly VipPlacement[] {
    const [granted, handover, spreader] = [this.#granted, this.#handover, this.#spreader];
    this.#spreader = null;
    this.#granted = null;
    this.#handover = null;
    this.#places = null;
    this.#recentSubnets.clear();
    const sole = granted?.stop(leavesSole) ?? [];
    handover?.stop();
    spreader?.stop();
    return sole;
  }

  /** Removes the responder from the interfaces, because the cluster has no pool any more. */
  #detach(): void {
    this.#prolonging?.cancel();
    this.#release();
    this.#responder?.disarm();
    void this.#record(noVips);
  }
}
