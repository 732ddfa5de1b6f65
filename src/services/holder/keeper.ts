/**
 * Decides until when this host holds Service VIPs. Without a grant, it keeps and adopts those of
 * `onQuorumLoss: keep` pools.
 * Rules K1 to K8 in docs/design/grants.md.
 */
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import { type Allocation, DEFAULT_GRANT_MS } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import { AGENT_MARGIN_MS } from '../../cluster/timing/timing.ts';
import type { GrantNotice } from '../../raft/message.ts';
import type { NodeId } from '../../raft/types.ts';
import { BATCH_SIZE } from '../../vip/announcing.ts';
import { type Adoption, adoptionOrder, type Candidate } from './adoption.ts';
import type { GrantedVips } from './granted-vips.ts';
import type { PoolPlaces } from './pool-places.ts';

const TICK_MS: Millis = 250;
/** The agent renews its own deadline once this part of the grant has passed. */
const RENEW_AFTER = 0.6;
/** A starting agent waits this long for a grant. */
const FIRST_GRANT_MS: Millis = 3_000;
const ANNOUNCE_EVERY_MS: Millis = 1_000;
/** Once there is a grant again, the leader has this long to assign an adopted VIP. */
const REASSIGN_WITHIN_MS: Millis = 10_000;

/** The leader repeats a notice in each heartbeat. */
const NOTICE_MS: Millis = 1_000;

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
  readonly canForward: (address: string) => boolean;
}

export class Keeper {
  readonly #deps: KeeperDeps;
  #state: ClusterState = emptyState;
  #assigned: readonly Allocation[] = [];
  /** By name, the pools that keep their VIPs, and whether each is in ECMP mode. */
  #pools: ReadonlyMap<string, boolean> = new Map();
  #lacksGrant = false;
  /** Rule K6. */
  #stalledUntil: Millis = 0;
  /** Rule K7: the only routed VIPs that this host may keep; null without a notice. */
  #irreplaceable: ReadonlySet<string> | null = null;
  #grantDeadline: Millis = 0;
  #deadline: Millis = 0;
  #renewFrom: Millis = 0;
  #adoptFrom: Millis = 0;
  #regainedAt: Millis = 0;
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
    const { clock } = this.#deps;
    if (state.spec !== this.#state.spec) {
      const pools = state.spec.pools?.filter(({ onQuorumLoss }) => onQuorumLoss === 'keep') ?? [];
      this.#pools = new Map(pools.map(({ name, ecmp }) => [name, ecmp === true]));
    }
    this.#assigned = vips;
    this.#state = state;
    this.#publish();
    if (this.#grantDeadline === 0 && this.#timer === null && !this.#lacksGrant) {
      this.#renewFrom = clock.now() + FIRST_GRANT_MS;
    }
    if (this.#timer === null) this.#schedule();
  }

  /** Rule K8: holds the sole VIPs of the previous agent, before the first grant. */
  inherit(vips: readonly Allocation[]): void {
    const { clock, target } = this.#deps;
    const now = clock.now();
    this.#lacksGrant = true;
    this.#renewFrom = now;
    this.#adoptFrom = now + FIRST_GRANT_MS;
    this.#renew(now + (this.#state.services?.grantMs ?? DEFAULT_GRANT_MS));
    for (const vip of vips) target.withVips((granted) => granted.adopt(vip));
    this.#publish();
    this.#schedule();
  }

  extend(grantDeadline: Millis): void {
    const { clock, log, adoption } = this.#deps;
    const now = clock.now();
    const wasLate = this.#pools.size > 0 && now >= this.#renewFrom;
    if (wasLate || this.#lacksGrant) this.#dropLost(now);
    this.#grantDeadline = grantDeadline;
    this.#renewFrom = now + (grantDeadline - now) * RENEW_AFTER;
    if (this.#lacksGrant && now < grantDeadline - AGENT_MARGIN_MS) {
      this.#lacksGrant = false;
      this.#regainedAt = now;
      this.#irreplaceable = null;
      this.#publish();
      log.info('services.grant-regained', { adopted: this.#uncovered().length });
    }
    if (!this.#lacksGrant && now >= this.#stalledUntil) adoption.reset();
    this.#renew(grantDeadline);
    if (!this.#isBusy(now) || this.#timer === null) this.#schedule();
  }

  notice({ kind, keep }: GrantNotice): void {
    const now = this.#deps.clock.now();
    if (kind === 'behind' && this.#lacksGrant) this.#irreplaceable = new Set(keep);
    if (kind !== 'stalled') return;
    const isNew = now >= this.#stalledUntil;
    this.#stalledUntil = now + NOTICE_MS;
    this.#regainedAt = now;
    if (!isNew || this.#lacksGrant) return;
    this.#deps.adoption.reset();
    this.#schedule();
  }

  /** Whether this host keeps and adopts VIPs because it has no grant. */
  lacksGrant(): boolean {
    return this.#lacksGrant;
  }

  /** Whether this host's last grant is still valid. */
  isGranted(): boolean {
    return this.#deps.clock.now() < this.#grantDeadline;
  }

  stop(): void {
    this.#isStopped = true;
    this.#deps.adoption.reset();
    this.#timer?.cancel();
  }

  #isBusy(now: Millis): boolean {
    return now < this.#stalledUntil || this.#uncovered().length > 0;
  }

  #uncovered(): readonly string[] {
    if (this.#pools.size === 0) return [];
    return this.#deps.target.withVips((vips) => vips.uncovered()) ?? [];
  }

  #isSuperseded(address: string): boolean {
    if (this.#irreplaceable?.has(address) !== false) return false;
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
    const isIdle = !this.#isBusy(now) && now < this.#renewFrom;
    const untilEndMs = this.#grantDeadline - AGENT_MARGIN_MS - now;
    const tickMs = untilEndMs > 0 ? Math.min(TICK_MS, untilEndMs) : TICK_MS;
    this.#timer = clock.after(isIdle ? this.#renewFrom - now : tickMs, () => {
      this.#tick();
      this.#schedule();
    });
  }

  #tick(): void {
    const { clock, log } = this.#deps;
    const now = clock.now();
    if (this.#pools.size === 0) return;
    const isLate = now >= this.#renewFrom;
    if (isLate && !this.#lacksGrant && now >= this.#grantDeadline - AGENT_MARGIN_MS) {
      this.#lacksGrant = true;
      this.#publish();
      log.warn('services.grant-lost', { kept: this.#uncovered().length });
    }
    this.#dropLost(now);
    if (isLate) this.#renew(now + (this.#state.services?.grantMs ?? DEFAULT_GRANT_MS));
    if ((this.#lacksGrant && now >= this.#adoptFrom) || now < this.#stalledUntil)
      this.#deps.target.withVips((vips) => this.#adopt(vips));
    this.#announce(now);
  }

  /** Forgets the VIPs that the kernel has fenced or yielded: another host may hold them by now. */
  #dropLost(now: Millis): void {
    const hasLapsed = now >= this.#deadline - AGENT_MARGIN_MS;
    const isOverdue = !this.#lacksGrant && now - this.#regainedAt > REASSIGN_WITHIN_MS;
    const isOver = (address: string): boolean =>
      hasLapsed || isOverdue || this.#isSuperseded(address);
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
      this.#announcedAt = now;
    }
    for (const address of this.#unannounced.splice(0, BATCH_SIZE)) {
      this.#deps.target.withVips((vips) => vips.controller.defend(address));
    }
  }

  #renew(deadline: Millis): void {
    this.#deadline = Math.max(this.#deadline, deadline);
    this.#deps.target.renew(this.#deadline, this.#grantDeadline);
  }

  #publish(): void {
    this.#deps.target.assign(this.#assigned, this.#state, !this.#lacksGrant);
  }
}
