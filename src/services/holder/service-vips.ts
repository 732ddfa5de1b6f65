/**
 * This host's holder of Service VIPs, and the boundary that keeps its failures from the control
 * plane: any error closes the responder's fence, and the host refuses Service VIPs for a while.
 */

import type { Alarm } from '../../base/alarm.ts';
import type { Millis, Timer } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import { guardedClock } from '../../base/slices.ts';
import type { GrantedVip, GrantHolder } from '../../cluster/grants/grants.ts';
import { allVips, responderFailed } from '../../cluster/grants/placement.ts';
import { type Allocation, DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { type GrantNotice, MAX_REFUSALS, type VipReport } from '../../raft/message.ts';
import type { VipRouting } from '../../routing/agent/routing.ts';
import type { VipPlacement, VipTransition } from '../../vip/ports.ts';
import type { EgressRule, Responder, ResponderHost } from '../../vip/responder.ts';
import { Adoption, type AdoptionDeps } from './adoption.ts';
import { bypassedVips, EgressVips } from './egress.ts';
import { GrantedVips, type GrantedVipsDeps } from './granted-vips.ts';
import { Handover } from './handover.ts';
import { Keeper } from './keeper.ts';
import { type LinkMembersDeps, memberTables } from './link-members.ts';
import { OpenConnections } from './open-connections.ts';
import { withOwnerPings } from './owner-pings.ts';
import { PoolPlaces } from './pool-places.ts';
import { ciliumInterface } from './proxy-watch.ts';
import { RecentSubnets } from './recent-subnets.ts';
import { Spreader, type SpreaderDeps } from './spreader.ts';
import { Takeover } from './takeover.ts';
import { UnusedHandovers } from './unused-handovers.ts';
import { stateName } from './vip-state.ts';

const RETRY_MS: Millis = 10_000;
/** After its grant, the time in which the VIPs of a killed agent get their next holder. */
const TAKEOVER_MS: Millis = 2_000;
const RENEWALS_AT_ONCE = 64;
const MAX_ALARMS = 5;
const noVips: readonly string[] = [];

export interface ServiceVipsDeps
  extends Omit<GrantedVipsDeps, 'responder' | 'handover' | 'membersOn' | 'isTakingOver'>,
    Pick<AdoptionDeps, 'openClaimSource'>,
    Pick<SpreaderDeps, 'avoidedIds'>,
    Pick<LinkMembersDeps, 'ipOf' | 'isCutOff' | 'refuses'> {
  readonly config: Pick<AgentConfig, 'interface' | 'interfaces'>;
  /** Without it, the host refuses all Service VIPs. */
  readonly responders?: ResponderHost;
  readonly routing?: VipRouting;
}

export interface ServiceProblem {
  /** An address, a pool name, or `*` for all Service VIPs. */
  readonly subject: string;
  readonly reason: string;
}

function needsEbpf(error: unknown): string {
  return `Service VIPs need eBPF (see \`holdfast doctor\`): ${describeError(error)}`;
}

export class ServiceVips implements GrantHolder {
  readonly #deps: ServiceVipsDeps;
  readonly #listeners: ((transition: VipTransition) => void)[] = [];
  readonly #membersOn: GrantedVipsDeps['membersOn'];
  readonly #adoption: Adoption;
  readonly #keeper: Keeper;
  readonly #connections: OpenConnections;
  readonly #unused: UnusedHandovers;
  readonly #recentSubnets: RecentSubnets;
  readonly #egressVips = new EgressVips();
  #responder: Responder | null = null;
  #handover: Handover | null = null;
  #spreader: Spreader | null = null;
  #pendingSweep: Timer | null = null;
  /** Set while the previous agent's responder still serves its sole VIPs. */
  #takeover: Takeover | null = null;
  #isStaging = false;
  #lingering: Promise<unknown> | null = null;
  #isStopped = false;
  #egressRules: readonly EgressRule[] = [];
  #granted: GrantedVips | null = null;
  #places: PoolPlaces | null = null;
  #assigned: readonly Allocation[] = [];
  #state: ClusterState = emptyState;
  #sweepFailure: string | null = null;
  #failure: { readonly reason: string; readonly retryAt: Millis } | null = null;

  constructor(deps: ServiceVipsDeps) {
    const { canForward = () => true } = deps;
    this.#deps = deps;
    this.#connections = new OpenConnections(deps.clock, deps.selfId);
    this.#unused = new UnusedHandovers(deps.clock, deps.selfId);
    this.onChange(({ address, held }) => held && this.#unused.noteHeld(address));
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
  }

  /** Removes or replaces a previous agent's responder, whose grant may still be valid (rule G4). */
  start(): void {
    const { clock, responders } = this.#deps;
    this.#trySweep(() => {
      const left = responders?.soleRecord?.left() ?? [];
      if (left.length > 0) this.#takeover = this.#newTakeover(left);
      if (responders?.marker?.isLeftSpreading() !== true) this.#replacePrevious();
      // Without it, kube-proxy would reset the other nodes' connections. So it stays, and this
      // host requests no grant, until its VIPs have moved.
      else {
        this.#pendingSweep = clock.after(TAKEOVER_MS, () => {
          const grantMs = this.#state.services?.grantMs ?? DEFAULT_GRANT_MS;
          this.#pendingSweep = clock.after(grantMs, () => this.#finishSweep());
        });
      }
    });
  }

  #finishSweep(): void {
    if (this.#pendingSweep === null) return;
    this.#pendingSweep.cancel();
    this.#pendingSweep = null;
    this.#deps.responders?.marker?.set(false);
    this.#trySweep(() => this.#replacePrevious());
  }

  #replacePrevious(): void {
    if (this.#takeover === null) this.#deps.responders?.sweep();
    else this.#takeover.start();
  }

  #newTakeover(left: readonly string[]): Takeover {
    const stage = (vips: readonly Allocation[]): void => {
      this.#isStaging = true;
      this.#keeper.inherit(vips);
    };
    // The egress table is written only with all VIPs, because it would end the others' flows.
    const isStaged = (): boolean => {
      if (this.#granted?.isClaiming() === true) return false;
      this.#contain(() => this.#writeEgress());
      return this.#responder?.egress?.isBusy() !== true;
    };
    const finish = (): void => {
      this.#takeover = null;
      this.#isStaging = false;
      this.#contain(() => this.#responder?.activate());
      if (this.#granted === null) this.#trySweep(() => this.#deps.responders?.sweep());
      // The previous responder may have dropped the first announcements.
      for (const address of this.held()) this.#granted?.controller.defend(address);
      this.#deps.log.info('services.taken-over', { left: left.length, held: this.held().length });
    };
    const [state, places] = [() => this.#state, () => this.places()];
    return new Takeover({ ...this.#deps, state, places, stage, isStaged, finish }, left);
  }

  #trySweep(sweep: () => void): void {
    try {
      sweep();
    } catch (error) {
      this.#sweepFailure = needsEbpf(error);
    }
  }

  controlsKernel(): boolean {
    return this.#pendingSweep === null && this.#takeover === null && this.#sweepFailure === null;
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
    const standingBy = this.#granted.standingBy().slice(0, MAX_REFUSALS);
    const connected = this.#connections
      .poll(this.#state, this.#responder.handovers)
      .slice(0, RENEWALS_AT_ONCE);
    // Cilium may serve the connections although kube-proxy runs too.
    const hasCilium = this.places().links.some(({ name }) => name === ciliumInterface);
    const unused = hasCilium
      ? noVips
      : this.#unused.poll(this.#state, this.#responder.handovers).slice(0, RENEWALS_AT_ONCE);
    const rules = this.#egressRules;
    const bypassed = bypassedVips(rules, this.#state, this.places().links).slice(0, MAX_REFUSALS);
    const failing = this.#responder.egress?.problem() ? rules.slice(0, MAX_REFUSALS) : [];
    if ([standingBy, connected, unused, bypassed, failing].every((it) => it.length === 0))
      return undefined;
    return {
      standingBy,
      connected,
      ...(unused.length > 0 && { unused }),
      ...(bypassed.length > 0 && { bypassed }),
      ...(failing.length > 0 && { untranslated: failing.map(({ address }) => address) }),
    };
  }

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

  #renew(deadline: Millis, grantDeadline: Millis): void {
    this.#contain(() => {
      const granted = this.#granted ?? this.#begin();
      this.#responder?.grant(grantDeadline);
      granted?.extend(deadline);
      this.#followEgress();
      if (granted !== null) void this.#record(granted.soleVips());
    });
  }

  #record(sole: readonly string[]): Promise<void> | undefined {
    return this.#takeover === null ? this.#deps.responders?.soleRecord?.set(sole) : undefined;
  }

  #followEgress(): void {
    if (this.#takeover === null && !this.#isStopped) this.#writeEgress();
  }

  #writeEgress(): void {
    const granted = this.#granted;
    const holds = (address: string): boolean =>
      granted !== null && (granted.controller.holds(address) || granted.isSole(address));
    this.#egressRules = this.#egressVips.rules(this.#state, this.#places, holds);
    this.#responder?.egress?.set(this.#egressRules);
  }

  #followMoves(): void {
    if (this.#places === null) return;
    this.#spreader?.follow(this.#state, this.#places);
    this.#handover?.follow(this.#state, this.#places);
    this.#followEgress();
  }

  hostChanged(): void {
    this.#contain(() => {
      this.#granted?.setPlaces(this.#findPlaces());
      this.#granted?.controller.check();
      this.#followMoves();
    });
  }

  refusals(): readonly string[] {
    if (this.#isStopped || this.#deps.responders === undefined) return [allVips];
    if (this.#failure !== null) return [allVips, responderFailed];
    const pools = [...(this.#places?.refusedPools.keys() ?? [])];
    const vips = this.#granted?.refused().filter(({ pool }) => !pools.includes(pool)) ?? [];
    if (pools.length + vips.length <= MAX_REFUSALS)
      return [...pools, ...vips.map(({ address }) => address)];
    return [...pools, ...new Set(vips.map(({ pool }) => pool))];
  }

  /** The Service VIPs for which this host answers now. */
  held(): readonly string[] {
    return this.#granted?.held() ?? [];
  }

  /** The VIP's named state on this host, if it has one. */
  stateOf(address: string): string | undefined {
    const state = this.#granted?.stateOf(address);
    return state ? stateName(state) : undefined;
  }

  isGranted(): boolean {
    return this.#keeper.isGranted();
  }

  /** While this host has no grant: the MAC that answers for a VIP. */
  answeringMac(address: string): string | null {
    return this.#adoption.holderOf(address);
  }

  /** Of the interfaces that carry Service VIPs, so that other members recognize its claims. */
  macs(): readonly string[] {
    return this.#state.spec.pools === undefined ? [] : this.places().carrierMacs;
  }

  spreader(): Pick<Spreader, 'isSilent' | 'counts'> | null {
    return this.#spreader;
  }

  places(): PoolPlaces {
    const { table, config, routing } = this.#deps;
    return this.#places ?? new PoolPlaces(this.#state, table.links(), config, routing);
  }

  /** Subscribes to claims and withdrawals. Call before the first grant. */
  onChange(listener: (transition: VipTransition) => void): void {
    this.#listeners.push(listener);
  }

  /** What this host cannot hold, and why. */
  problems(): readonly ServiceProblem[] {
    if (this.#sweepFailure !== null && this.#state.spec.pools !== undefined) {
      return [{ subject: allVips, reason: this.#sweepFailure }];
    }
    if (this.#failure !== null) return [{ subject: allVips, reason: this.#failure.reason }];
    const pools = this.#places?.refusedPools ?? new Map<string, string>();
    const vips = this.#granted?.refused().filter(({ pool }) => !pools.has(pool)) ?? [];
    return [
      ...[...pools].map(([subject, reason]) => ({ subject, reason })),
      ...vips.map(({ address, reason }) => ({ subject: address, reason })),
    ];
  }

  alarms(): readonly Alarm<
    'service-vip-conflict' | 'service-link-down' | 'service-egress-failing'
  >[] {
    const remedy = (address: string): string | undefined =>
      this.#places?.sharedRole(this.#state.services?.allocations.get(address)?.pool ?? '')
        ? 'if that host is in the other cluster, set `shared: standby` on one of the two pools'
        : undefined;
    const conflicts = (this.#granted?.contested() ?? []).slice(0, MAX_ALARMS).map(
      ({ address, mac }): Alarm<'service-vip-conflict'> => ({
        code: 'service-vip-conflict',
        subject: address,
        message: `Service VIP ${address} is also in use by ${mac}, which is not a member`,
        remedy: remedy(address),
      }),
    );
    const failure = this.#responder?.egress?.problem();
    const message = `pods may not connect out from their Service VIPs: ${failure}`;
    const egress = failure ? [{ code: 'service-egress-failing', message } as const] : [];
    return [...conflicts, ...this.#linkAlarms(), ...egress];
  }

  /** A VIP stays while one of its pool's interfaces is up, so the others' clients lose it. */
  #linkAlarms(): readonly Alarm<'service-link-down'>[] {
    const places = this.#places;
    if (places === null || places.listedLinks.size === 0) return [];
    const alarms = this.held().flatMap((address) => {
      const pool = this.#state.services?.allocations.get(address)?.pool ?? '';
      return places.failedLinks(address, pool).map(
        (name) =>
          ({
            code: 'service-link-down',
            subject: `${name} of ${pool}`,
            message:
              `interface ${name} is down, so its clients cannot reach ` +
              `the VIPs of pool ${pool} on this host`,
          }) as const,
      );
    });
    return [...new Map(alarms.map((it) => [it.subject, it])).values()].slice(0, MAX_ALARMS);
  }

  /** Waits until clients no longer depend on this host to pass their connections on. */
  async linger(): Promise<void> {
    this.#lingering ??= Promise.all([this.#handover?.linger(), this.#spreader?.linger()]);
    await this.#lingering;
  }

  /** Releases all Service VIPs permanently and removes the responder, except for sole VIPs. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#failure = { reason: 'the agent is stopping', retryAt: Number.POSITIVE_INFINITY };
    this.#keeper.stop();
    this.#takeover?.cancel();
    this.#finishSweep();
    const sole = this.#release(this.#deps.responders?.soleRecord !== undefined);
    // The previous agent's responder is still attached, and stays.
    if (this.#takeover !== null) return;
    if (sole.length > 0) this.#responder?.leave(sole);
    else this.#responder?.disarm();
    await this.#record(sole.map(({ address }) => address));
  }

  /** Call after {@link stop}. Takes a moment if this host has just given up an egress VIP. */
  async sweepEgress(): Promise<void> {
    await this.#responder?.egress?.sweepDropped();
  }

  #begin(): GrantedVips | null {
    const { clock } = this.#deps;
    if (this.#state.spec.pools === undefined && this.#assigned.length === 0) return null;
    if (this.#failure !== null && clock.now() < this.#failure.retryAt) return null;
    if (this.#pendingSweep !== null || (this.#takeover !== null && !this.#isStaging)) return null;
    this.#responder ??= this.#load();
    const responder = this.#responder;
    if (responder === null) return null;
    // A failure may have left VIPs behind, which must go before the fence opens again.
    responder.arm([]);
    // Otherwise this host would be given VIPs again, only to refuse them.
    responder.retryBlocked?.();
    const contain = (step: () => void): void => {
      if (this.#granted === granted) this.#contain(step);
    };
    const contained = guardedClock(clock, contain);
    const announcer = this.#deps.routing?.announcer('grant');
    const places = this.#findPlaces();
    const deps = { ...this.#deps, clock: contained, membersOn: this.#membersOn };
    const holds = (address: string): boolean => granted.controller.holds(address);
    const link = withOwnerPings({
      ...deps,
      state: () => this.#state,
      membersOf: (name) =>
        this.#places?.links.filter((it) => it.name === name).map(this.#membersOn)[0],
    });
    const hasAdopted = (address: string): boolean => granted.stateOf(address)?.basis === 'adopted';
    const handover = new Handover(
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
    const isTakingOver = (): boolean => this.#isStaging;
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

  #load(): Responder | null {
    try {
      return this.#deps.responders?.create(this.#deps.log, this.#isStaging) ?? null;
    } catch (error) {
      this.#fail(needsEbpf(error), Number.POSITIVE_INFINITY);
      return null;
    }
  }

  #findPlaces(): PoolPlaces {
    const { table, config, log, routing } = this.#deps;
    const links = this.#recentSubnets.addTo(table.links());
    const places = new PoolPlaces(this.#state, links, config, routing);
    for (const [pool, reason] of places.refusedPools) {
      if (!this.#places?.refusedPools.has(pool) && !places.isAssignOnly(pool))
        log.warn('services.pool-refused', { pool, reason });
    }
    this.#places = places;
    return places;
  }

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
    // Not caught: an agent that cannot close the fence must not report a revocation as applied.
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

  /** Returns the VIPs that stay in the kernel. */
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

  #detach(): void {
    this.#release();
    this.#responder?.disarm();
    void this.#record(noVips);
  }
}
