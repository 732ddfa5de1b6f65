/**
 * Decides until when this host holds its Service VIPs, above all when it has no grant.
 *
 * While grants arrive, the keeper only passes each deadline on to the kernel. Suppose that the
 * quorum is then lost. n1's grant ends, and with it n1's VIPs, except those of `keep` pools:
 *
 * - n1 *keeps* the VIPs that are assigned to it, by extending the kernel's deadline itself.
 * - If n2 dies, n1 *adopts* n2's VIPs, once adoption.ts has found them silent.
 * - No grant *covers* a kept or adopted VIP, so another host may hold it too. n1 therefore
 *   announces these VIPs regularly. A host without a grant *yields* a VIP, that is, its kernel
 *   stops answering, as soon as it hears another host announce or answer for that VIP.
 *
 * keeper-state.ts has the states, and this file has the timer and the actions. The rules K1 to K8
 * are in docs/design/without-quorum.md.
 *
 * To *claim* a VIP is to start answering for it. A *routed* VIP is announced by BGP or a kernel
 * route, and not by ARP or NDP. A *tick* is one run of the timer.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import { type Allocation, DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import { AGENT_MARGIN_MS } from '../../cluster/timing/timing.ts';
import type { GrantNotice } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { BATCH_SIZE } from '../../vip/announcing.ts';
import { probeCodec } from '../../vip/frames.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import { type Adoption, adoptionOrder, type Candidate } from './adoption.ts';
import type { GrantedVips } from './granted-vips.ts';
import {
  adoptionsHaveEnded,
  isLeaderStalled,
  type KeeperEvent,
  type KeeperState,
  mayAdopt,
  starting,
  transition,
  usableMs,
} from './keeper-state.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';

const TICK_MS: Millis = 250;
const ANNOUNCE_EVERY_MS: Millis = 1_000;
const PROBE_ONLY_MS: Millis = 2_500;

/** Carries out the keeper's decisions in the kernel; see service-vips.ts. */
export interface KeeperTarget {
  assign(vips: readonly Allocation[], state: ClusterState, hasGrant: boolean): void;
  /**
   * Lets this host hold the VIPs of `keep` pools until `deadline`, and all its other VIPs until
   * `grantDeadline`.
   */
  renew(deadline: Millis, grantDeadline: Millis): void;
  /**
   * Runs `act` on the object that manages this host's VIPs, and returns the result. Returns
   * undefined if `act` throws. While this host cannot hold any Service VIP, `act` is not run, and
   * the result is undefined too.
   */
  withVips<T>(act: (vips: GrantedVips) => T): T | undefined;
  /** The interfaces for each pool; null while this host cannot hold any Service VIP. */
  places(): PoolInterfaces | null;
}

export interface KeeperDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly selfId: NodeId;
  readonly target: KeeperTarget;
  readonly adoption: Adoption;
  readonly link: AnnounceLink;
  readonly canForward: (address: string) => boolean;
}

/**
 * Invariants:
 *
 * - The deadline that the keeper passes on never moves back, and is never earlier than the end of
 *   the last grant.
 * - Only the leader's grants extend the VIPs of pools without `keep`.
 * - If the agent stalls until the deadline has passed, it does not simply resume the VIPs that no
 *   grant covered, because another host may have adopted them. It has to adopt them again.
 */
export class Keeper {
  readonly #deps: KeeperDeps;
  /** The cluster state, and the VIPs that it assigns to this host. {@link assign} sets both. */
  #state: ClusterState = emptyState;
  #assigned: readonly Allocation[] = [];
  /** The `keep` pools, by name, each with whether it is in ECMP mode. Follows the spec. */
  #pools: ReadonlyMap<string, boolean> = new Map();
  /** Changed only by {@link #on}. */
  #grant: KeeperState = starting;
  /** The latest deadline that the kernel has been given. Only {@link #renew} raises it. */
  #deadline: Millis = 0;
  /**
   * The VIPs that this host holds without a grant are announced in batches. This lists those whose
   * turn has not come yet. {@link #announce} takes one batch in each tick, and refills the empty
   * list at most once a second.
   */
  #unannounced: string[] = [];
  /** When `#unannounced` was last refilled. */
  #announcedAt: Millis = 0;
  /** Caches the result of {@link #allCandidates}, together with the inputs that it came from. */
  #candidates: { readonly of: readonly unknown[]; readonly all: readonly Candidate[] } | null =
    null;
  /** The next tick. Set by {@link #schedule}; null if there is no `keep` pool. */
  #timer: Timer | null = null;
  /** Set for good by {@link stop}. No tick is scheduled after that. */
  #isStopped = false;

  constructor(deps: KeeperDeps) {
    this.#deps = deps;
  }

  assign(vips: readonly Allocation[], state: ClusterState): void {
    if (state.spec !== this.#state.spec) {
      const pools = state.spec.pools?.filter(({ onQuorumLoss }) => onQuorumLoss === 'keep') ?? [];
      this.#pools = new Map(pools.map(({ name, ecmp }) => [name, ecmp === true]));
    }
    this.#assigned = vips;
    this.#state = state;
    this.#publish();
    if (this.#timer !== null) return;
    this.#on({ kind: 'started' }, this.#deps.clock.now());
    this.#schedule();
  }

  /**
   * Holds VIPs that the previous agent has left in the kernel because no other member can hold them
   * (rule K8). This happens before the first grant, so they count as adopted.
   */
  inherit(vips: readonly Allocation[]): void {
    const { clock, target } = this.#deps;
    const now = clock.now();
    this.#on({ kind: 'inherited' }, now);
    this.#renewWithoutGrant(now);
    for (const vip of vips) target.withVips((granted) => granted.adopt(vip));
    this.#publish();
    this.#schedule();
  }

  /** Call for each grant. */
  extend(grantDeadline: Millis): void {
    const { clock, log, adoption } = this.#deps;
    const now = clock.now();
    // If this process has stalled, the grant may arrive before the timer has noticed that the
    // previous one ran out. VIPs that were lost meanwhile must go before the new deadline opens the
    // fence.
    const wasOverdue = this.#pools.size > 0 && now >= this.#grant.overdueAt;
    if (wasOverdue || this.lacksGrant()) this.#dropLost(now);
    const before = this.#on({ kind: 'grant', deadline: grantDeadline }, now);
    if (before.phase === 'ungranted' && !this.lacksGrant()) {
      this.#publish();
      log.info('services.grant-regained', { adopted: this.#uncovered().length });
    }
    if (!this.lacksGrant() && !isLeaderStalled(this.#grant, now)) adoption.reset();
    this.#renew(grantDeadline);
    if (!this.#isBusy(now) || this.#timer === null) this.#schedule();
  }

  /**
   * Handles a notice in the leader's heartbeat. There are three kinds:
   *
   * - `behind`: this host lags behind the log. Of its routed VIPs, it may hold only those in
   *   `keep`.
   * - `stalled`: the leader cannot commit a move of a VIP, so this host may have to adopt VIPs.
   * - `returned`: a previous holder is back after a silence, and may have answered clients' ARP
   *   requests. So the VIPs in `keep` are announced again.
   */
  notice({ kind, keep }: GrantNotice): void {
    const now = this.#deps.clock.now();
    if (kind === 'behind') this.#on({ kind, keep }, now);
    if (kind === 'returned') this.#deps.target.withVips((vips) => vips.announceAgain(keep));
    if (kind !== 'stalled') return;
    const before = this.#on({ kind }, now);
    if (isLeaderStalled(before, now) || this.lacksGrant()) return;
    this.#deps.adoption.reset();
    this.#schedule();
  }

  /**
   * Whether this host's grant has run out, so that it holds the VIPs of `keep` pools on its own
   * authority. That state is never entered in a cluster that has had no `keep` pool.
   */
  lacksGrant(): boolean {
    return this.#grant.phase === 'ungranted';
  }

  /** Whether this host's last grant is still valid. */
  isGranted(): boolean {
    return this.#deps.clock.now() < this.#grant.grantDeadline;
  }

  stop(): void {
    this.#isStopped = true;
    this.#deps.adoption.reset();
    this.#timer?.cancel();
  }

  /** Applies an event to the state machine, and returns the state before the event. */
  #on(event: KeeperEvent, now: Millis): KeeperState {
    const before = this.#grant;
    this.#grant = transition(before, event, now);
    return before;
  }

  /**
   * Whether ticks are needed even under a valid grant: to adopt VIPs, or to announce adopted ones.
   */
  #isBusy(now: Millis): boolean {
    return isLeaderStalled(this.#grant, now) || this.#uncovered().length > 0;
  }

  #uncovered(): readonly string[] {
    if (this.#pools.size === 0) return [];
    return this.#deps.target.withVips((vips) => vips.uncovered()) ?? [];
  }

  /**
   * Whether this host must withdraw the route of a VIP, because it lags behind the log and the
   * leader has not listed the VIP among those that it may keep (rule K7).
   */
  #isSuperseded(address: string): boolean {
    if (this.#grant.irreplaceable?.has(address) !== false) return false;
    const { spec, services } = this.#state;
    const name = services?.allocations.get(address)?.pool;
    return spec.pools?.some((pool) => pool.name === name && pool.announce !== undefined) === true;
  }

  #schedule(): void {
    const { clock } = this.#deps;
    this.#timer?.cancel();
    this.#timer = null;
    if (this.#pools.size === 0 || this.#isStopped) return;
    const now = clock.now();
    const { overdueAt } = this.#grant;
    const isIdle = !this.#isBusy(now) && now < overdueAt;
    const untilEndMs = usableMs(this.#grant, now);
    const tickMs = untilEndMs > 0 ? Math.min(TICK_MS, untilEndMs) : TICK_MS;
    this.#timer = clock.after(isIdle ? overdueAt - now : tickMs, () => {
      this.#tick();
      this.#schedule();
    });
  }

  #tick(): void {
    const { clock, log } = this.#deps;
    const now = clock.now();
    if (this.#pools.size === 0) return;
    const before = this.#on({ kind: 'tick' }, now);
    if (before.phase !== 'ungranted' && this.lacksGrant()) {
      this.#publish();
      log.warn('services.grant-lost', { kept: this.#uncovered().length });
    }
    this.#dropLost(now);
    if (this.#grant.phase === 'overdue' || this.lacksGrant()) this.#renewWithoutGrant(now);
    if (mayAdopt(this.#grant, now)) this.#deps.target.withVips((vips) => this.#adopt(vips));
    this.#announce(now);
  }

  /**
   * Gives up the VIPs that the kernel has fenced or yielded, because another host may hold them by
   * now. Also gives up adopted VIPs once the leader has been back for long enough to assign them,
   * and routed VIPs that the leader has told this host to withdraw.
   */
  #dropLost(now: Millis): void {
    const hasLapsed = now >= this.#deadline - AGENT_MARGIN_MS;
    const areAllOver = hasLapsed || adoptionsHaveEnded(this.#grant, now);
    const isOver = (address: string): boolean => areAllOver || this.#isSuperseded(address);
    // A VIP that is dropped here may still be assigned to this host. `#publish` passes the
    // assignments on again, so that this host claims such a VIP anew if it has a grant.
    if (this.#deps.target.withVips((vips) => vips.dropLost(isOver))) this.#publish();
  }

  #adopt(vips: GrantedVips): void {
    const { adoption, canForward, log } = this.#deps;
    const isFree = ({ address }: { address: string }): boolean =>
      (vips.stateOf(address)?.basis ?? 'revoked') === 'revoked' &&
      !this.#isSuperseded(address) &&
      canForward(address);
    const places = this.#deps.target.places();
    if (places === null) return;
    const ecmp = this.#assigned.filter(
      (vip) =>
        this.#pools.get(vip.pool) === true &&
        isFree(vip) &&
        places.place(vip.address, vip.pool).problem === null,
    );
    const orphans = adoption.round(this.#allCandidates(places).filter(isFree), this.#state);
    for (const vip of [
      ...ecmp,
      ...orphans.map((it) => this.#state.services?.allocations.get(it)),
    ]) {
      if (vip === undefined) continue;
      vips.adopt(vip);
      log.info('services.vip-adopted', { address: vip.address });
    }
    if (ecmp.length + orphans.length > 0) this.#publish();
  }

  /**
   * The VIPs that this host could adopt. Routed VIPs are left out: their holder does not answer ARP
   * or NDP, so silence on the link does not show that it is dead.
   */
  #allCandidates(places: PoolInterfaces): readonly Candidate[] {
    const [state, cached] = [this.#state, this.#candidates];
    if (cached?.of[0] === state && cached.of[1] === places) return cached.all;
    const all = [...(state.services?.allocations.values() ?? [])].flatMap((vip) => {
      const { address, pool } = vip;
      const order = adoptionOrder(state, vip);
      const rank = order.indexOf(this.#deps.selfId);
      if (this.#pools.get(pool) !== false || rank < 0) return [];
      const { interface: name, problem, isRouted } = places.place(address, pool);
      const link = places.links.find((it) => it.name === name);
      if (link === undefined || problem !== null || isRouted) return [];
      return [{ address, link, ahead: order.slice(0, rank) }];
    });
    this.#candidates = { of: [state, places], all };
    return all;
  }

  /**
   * Announces each VIP that no grant covers about once a second. If a partition has given such a
   * VIP two holders, one of them hears the other soon after the partition ends, and one of the two
   * yields.
   */
  #announce(now: Millis): void {
    if (this.#unannounced.length === 0 && now - this.#announcedAt >= ANNOUNCE_EVERY_MS) {
      this.#unannounced = [...this.#uncovered()];
      if (this.#unannounced.length > 0) this.#announcedAt = now;
    }
    // Suppose that only this host was cut off, for a second or two, and that the leader has moved
    // its VIP to n2. An announcement would draw n2's clients back here, where their new connections
    // are unknown and would be reset. So just after the grant's end, the host sends a probe
    // instead, which changes no client's ARP cache.
    const { grantDeadline } = this.#grant;
    const mayHaveMoved = now >= grantDeadline && now < grantDeadline + PROBE_ONLY_MS;
    for (const address of this.#unannounced.splice(0, BATCH_SIZE)) {
      this.#deps.target.withVips((vips) => {
        if (mayHaveMoved && vips.stateOf(address)?.basis === 'kept') this.#probe(address);
        else vips.controller.defend(address);
      });
    }
  }

  /**
   * Asks by ARP or NDP who has this host's own VIP. If another holder replies, this host's kernel
   * hears the reply and yields the VIP (rule K2).
   */
  #probe(address: string): void {
    const { link, target } = this.#deps;
    const pool = this.#state.services?.allocations.get(address)?.pool ?? '';
    const places = target.places();
    const place = places?.place(address, pool);
    const { name, mac } = places?.links.find((it) => it.name === place?.interface) ?? {};
    if (name === undefined || mac == null || place?.isRouted) return;
    if (link.admit?.(name, address, 'defense') === false) return;
    link.send(name, probeCodec.question(address, mac));
  }

  /**
   * Extends the kernel's deadline by one grant length, on this agent's own authority (rule K1). The
   * kernel applies that deadline only to the VIPs of `keep` pools.
   */
  #renewWithoutGrant(now: Millis): void {
    this.#renew(now + (this.#state.services?.grantMs ?? DEFAULT_GRANT_MS));
  }

  #renew(deadline: Millis): void {
    this.#deadline = Math.max(this.#deadline, deadline);
    this.#deps.target.renew(this.#deadline, this.#grant.grantDeadline);
  }

  #publish(): void {
    this.#deps.target.assign(this.#assigned, this.#state, !this.lacksGrant());
  }
}
