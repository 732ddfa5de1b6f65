/**
 * Decides until when this host holds Service VIPs. Without a grant, it keeps and adopts those of
 * `onQuorumLoss: keep` pools. keeper-state.ts has the states, and this file the timer and the
 * actions. Rules K1 to K8 in docs/design/grants.md.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import { SILENCE_GRACE_MS } from '../../base/silence.ts';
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
import type { PoolPlaces } from './pool-places.ts';

const TICK_MS: Millis = 250;
const ANNOUNCE_EVERY_MS: Millis = 1_000;

/** What holds the VIPs in the kernel. */
export interface KeeperTarget {
  assign(vips: readonly Allocation[], state: ClusterState, hasGrant: boolean): void;
  renew(deadline: Millis, grantDeadline: Millis): void;
  /** Confines the errors of `act`, and skips it while this host cannot hold any Service VIP. */
  withVips<T>(act: (vips: GrantedVips) => T): T | undefined;
  /** Null while this host cannot hold any Service VIP. */
  places(): PoolPlaces | null;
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

export class Keeper {
  readonly #deps: KeeperDeps;
  #state: ClusterState = emptyState;
  #assigned: readonly Allocation[] = [];
  /** By name, the pools that keep their VIPs, and whether each is in ECMP mode. */
  #pools: ReadonlyMap<string, boolean> = new Map();
  #grant: KeeperState = starting;
  /** The latest deadline that the kernel has got, from a grant or from this agent itself. */
  #deadline: Millis = 0;
  #unannounced: string[] = [];
  #announcedAt: Millis = 0;
  #candidates: { readonly of: readonly unknown[]; readonly all: readonly Candidate[] } | null =
    null;
  #timer: Timer | null = null;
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

  /** Rule K8: holds the sole VIPs of the previous agent, before the first grant. */
  inherit(vips: readonly Allocation[]): void {
    const { clock, target } = this.#deps;
    const now = clock.now();
    this.#on({ kind: 'inherited' }, now);
    this.#renewWithoutGrant(now);
    for (const vip of vips) target.withVips((granted) => granted.adopt(vip));
    this.#publish();
    this.#schedule();
  }

  extend(grantDeadline: Millis): void {
    const { clock, log, adoption } = this.#deps;
    const now = clock.now();
    // After a stall of this process, the timer has not yet noticed that the grant was overdue.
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

  /** Whether this host keeps and adopts VIPs because it has no grant. */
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

  /** Returns the state before the event. */
  #on(event: KeeperEvent, now: Millis): KeeperState {
    const before = this.#grant;
    this.#grant = transition(before, event, now);
    return before;
  }

  #isBusy(now: Millis): boolean {
    return isLeaderStalled(this.#grant, now) || this.#uncovered().length > 0;
  }

  #uncovered(): readonly string[] {
    if (this.#pools.size === 0) return [];
    return this.#deps.target.withVips((vips) => vips.uncovered()) ?? [];
  }

  /** Rule K7: whether this is a routed VIP that the leader says another member has taken. */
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

  /** Forgets the VIPs that the kernel has fenced or yielded: another host may hold them by now. */
  #dropLost(now: Millis): void {
    const hasLapsed = now >= this.#deadline - AGENT_MARGIN_MS;
    const areAllOver = hasLapsed || adoptionsHaveEnded(this.#grant, now);
    const isOver = (address: string): boolean => areAllOver || this.#isSuperseded(address);
    // One that is still granted is claimed afresh.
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

  /** Omits routed VIPs: silence on the link says nothing about their holder. */
  #allCandidates(places: PoolPlaces): readonly Candidate[] {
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

  /** Makes a second holder yield, or object, soon after the two can hear each other again. */
  #announce(now: Millis): void {
    if (this.#unannounced.length === 0 && now - this.#announcedAt >= ANNOUNCE_EVERY_MS) {
      this.#unannounced = [...this.#uncovered()];
      if (this.#unannounced.length > 0) this.#announcedAt = now;
    }
    // After a short silence, an announcement would draw the new holder's clients here, to be reset.
    const { grantDeadline } = this.#grant;
    const mayHaveMoved = now >= grantDeadline && now < grantDeadline + SILENCE_GRACE_MS;
    for (const address of this.#unannounced.splice(0, BATCH_SIZE)) {
      this.#deps.target.withVips((vips) => {
        if (mayHaveMoved && vips.stateOf(address)?.basis === 'kept') this.#probe(address);
        else vips.controller.defend(address);
      });
    }
  }

  /** Another holder's reply makes the responder yield (rule K2). */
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

  /** Rule K1. The kernel applies this deadline only to the VIPs of `keep` pools. */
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
