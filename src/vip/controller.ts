/**
 * Holds the VIPs while its owner's lease lasts, and lets go before it ends. The owner says what is
 * desired; this makes the kernel agree, and heals what others undo.
 *
 * Invariants:
 * - An address is put only behind an armed fence, and announced only while the lease lasts by a
 *   clock read after the address was put.
 * - Nothing is held past `deadline - marginMs` by this process; the kernel's fence guards the rest.
 * - Every entry looks at the clock first: the process may have slept before any of them.
 * - Failing to let go throws. Whoever catches it must end the process.
 */
import { InvariantViolation } from '../base/assert.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { queueAfterRest } from '../base/slices.ts';
import { Announcing, BATCH_PAUSE_MS, BATCH_SIZE, placeOf } from './announcing.ts';
import { Guard } from './guard.ts';
import { type Eligibility, linkTrouble, standHere, vipEligibility } from './placement.ts';
import {
  changedAddresses,
  memberOf,
  plan,
  type Step,
  samePlacements,
  UNWANTED,
  vipsOf,
} from './plan.ts';
import type {
  AddressTable,
  AnnounceLink,
  AnnouncerFactory,
  Fence,
  LeaseExtender,
  Link,
  Place,
  VipAnnouncer,
  VipDesired,
  VipPlacement,
  VipView,
} from './ports.ts';
import { Reports } from './reports.ts';
import { cannotLetGo } from './stuck.ts';

/** The lifetime of an address is refreshed so often, and everything is looked at again. */
const PASS_EVERY_MS: Millis = 1000;
/** While something desired is not held, a renewal looks again after this time. */
const RETRY_EVERY_MS: Millis = 100;
/** A fence that is taken away again within this time stays away as long: no fight at full speed. */
const FENCE_RETRY_MS: Millis = 1000;
/**
 * After a drop everything else waits for so long: this host's vote is needed for the successor, and
 * a shut fence around nothing is in nobody's way.
 */
const TIDY_AFTER_MS: Millis = 100;
/** Two refreshes may be missed before the kernel drops an address that is still leased. */
const SPARE_LIFETIME_SECONDS = 2;
/** Refreshing an address costs less than adding and announcing it. */
const REFRESH_BATCH_SIZE = 4 * BATCH_SIZE;
const EXPOSED_PER_PASS = 8 * BATCH_SIZE;
const VISITS_PER_TURN = 8 * BATCH_SIZE;

/** Reasons that come from here alone, in words for log and status. */
const LEASE_OVER = 'the lease has expired';
const FENCE_GONE = 'another process removed the fence, and no VIP is held without one';
const EXPOSED = 'waiting for the fence on another interface';

export interface VipControllerParts {
  readonly clock: Clock;
  readonly table: AddressTable;
  readonly fence: Fence;
  readonly link: AnnounceLink;
  readonly log: Logger;
  /** Holding ends so long before the lease does. */
  readonly marginMs: Millis;
  /** The default announces every VIP by ARP or NDP. */
  readonly announcer?: AnnouncerFactory | undefined;
  readonly extender?: LeaseExtender | undefined;
  /** Infinite for a table whose entries neither expire nor can be changed by other processes. */
  readonly passEveryMs?: Millis;
  /**
   * Whether a held VIP that is no longer desired may stay for a few turns while the hold lasts.
   * Many such VIPs are then withdrawn in batches.
   */
  readonly mayLeaveLater?: (address: string) => boolean;
}

/** One VIP began or ended to be held here. */
export interface VipTransition {
  readonly address: string;
  readonly held: boolean;
  readonly reason: string;
  /** The tenure's, as its owner counts it; null where the address was a former process's. */
  readonly epoch: number | null;
}

interface OwnCounters {
  claims: number;
  withdrawals: number;
  fenceRenewals: number;
  /** The fence was found missing or bypassed while holding. */
  fenceLosses: number;
  /** Let go only after the lease had ended: the kernel's fence stood in. */
  lateDrops: number;
  /** Addresses put back after somebody else removed them. */
  repairs: number;
}

export interface VipCounters extends OwnCounters {
  announcementsSent: number;
  announcementsFailed: number;
}

interface HeldVip {
  readonly vip: VipPlacement;
  readonly epoch: number;
  readonly claimedAt: Millis;
}

const NOTHING: VipDesired = { vips: [], hold: null, reason: 'starting' };

export class VipController {
  readonly #parts: VipControllerParts;
  readonly #held = new Map<string, HeldVip>();
  readonly #reports: Reports;
  readonly #guard: Guard;
  readonly #listeners: ((transition: VipTransition) => void)[] = [];
  readonly #neighbours: Announcing;
  readonly #announcing: VipAnnouncer;
  readonly #counters: OwnCounters = {
    claims: 0,
    withdrawals: 0,
    fenceRenewals: 0,
    fenceLosses: 0,
    lateDrops: 0,
    repairs: 0,
  };
  #desired: VipDesired = NOTHING;
  /** The end of the lease as far as it is known; only meaningful while a hold is desired. */
  #deadline: Millis = 0;
  /** The deadline has been extended by another thread since this one last opened the fence. */
  #isExtended = false;
  #nextPassAt: Millis = Number.NEGATIVE_INFINITY;
  #refreshAt: Millis = Number.NEGATIVE_INFINITY;
  #fenceLostAt: Millis = Number.NEGATIVE_INFINITY;
  #fenceRetryAt: Millis = Number.NEGATIVE_INFINITY;
  #watch: { close(): void } | null = null;
  #dropTimer: Timer | null = null;
  #tidyTimer: Timer | null = null;
  #batchTimer: Timer | null = null;
  #refreshTimer: Timer | null = null;
  #queuedPass: Timer | null = null;
  #queuedVisit: Timer | null = null;
  /** With a fence that can be amended, the addresses that later turns must reconcile. */
  readonly #unvisited = new Set<string>();
  #isWithdrawing = false;
  /** Fenced although no longer desired. */
  #outgoing: readonly VipPlacement[] = [];

  constructor(parts: VipControllerParts) {
    this.#parts = parts;
    this.#reports = new Reports(parts.clock);
    this.#guard = new Guard(parts.fence, parts.log, (address) => this.#held.has(address));
    const mayAnnounce = (now: Millis): boolean => {
      if (this.#forbidden(now) === null) return true;
      this.#pass();
      return false;
    };
    const { clock, link, table, log } = parts;
    this.#neighbours = new Announcing({ clock, link, table, log, mayAnnounce });
    this.#announcing = parts.announcer?.(this.#neighbours, mayAnnounce) ?? this.#neighbours;
  }

  /** Removes what a former process left, and begins to watch. Nothing is held before. */
  start(): void {
    this.#letGo('left over from a previous agent');
    this.#watch = this.#parts.table.watch(() => this.#wake());
  }

  /**
   * Says what is desired; the same twice is once. When a withdrawal returns, the kernel has closed
   * the fence and deleted the address. {@link isWithdrawing} tells of the one exception.
   */
  set(desired: VipDesired): void {
    const { hold: before } = this.#desired;
    const { hold } = desired;
    if (this.#parts.fence.amend !== undefined && hold !== null && hold.epoch === before?.epoch) {
      this.#amend(desired, hold.deadline);
      return;
    }
    const sameVips =
      samePlacements(desired.vips, this.#desired.vips) &&
      samePlacements(desired.awaited ?? [], this.#desired.awaited ?? []);
    const mayStay = hold === null && before === null && sameVips;
    this.#desired = desired;
    if (mayStay) {
      // Only who leads has changed: an election has no time for the kernel to be asked again.
      for (const vip of desired.vips) this.#explain(vip.address, desired.reason);
      return;
    }
    this.#reports.keepOnly(desired.vips.map(({ address }) => address));
    if (hold !== null && hold.epoch === before?.epoch) {
      if (sameVips && this.#held.size === desired.vips.length) {
        // Nothing but the deadline can be new; a renewal looks at clock and fence.
        if (hold.deadline > this.#deadline || !this.#isSafe()) this.renew(hold.deadline);
        return;
      }
      this.#deadline = Math.max(this.#deadline, hold.deadline);
      if (this.#deferChange()) return;
    } else if (hold !== null) {
      // Another tenure inherits nothing, not even for an instant.
      this.#letGo('a new term began');
      this.#deadline = hold.deadline;
    } else if (before !== null) {
      this.#letGo(desired.reason);
      this.#tidySoon();
      return;
    }
    this.#pass();
  }

  /** A round was acknowledged: the lease lasts until `deadline`. Cheap; nothing if not holding. */
  renew(deadline: Millis): void {
    if (this.#desired.hold === null) return;
    const lastsLonger = deadline > this.#deadline || this.#isExtended;
    this.#deadline = Math.max(this.#deadline, deadline);
    const { clock, fence } = this.#parts;
    const now = clock.now();
    const allowed = this.#forbidden(now) === null;
    // Each round comes by twice, when it leaves and when it is answered.
    if (allowed && !lastsLonger && now < this.#nextPassAt) return;
    if (this.#held.size === 0) {
      if (allowed && now >= this.#nextPassAt) this.#passSoon();
      return;
    }
    if (allowed && fence.intact()) {
      this.#openFence();
      this.#counters.fenceRenewals++;
      this.#scheduleDrop();
      if (now < this.#nextPassAt) return;
      if (this.#isLarge()) {
        this.#queuePass();
        return;
      }
    }
    this.#pass();
  }

  /** Whether any VIP is held here. */
  holding(): boolean {
    return this.#held.size > 0;
  }

  /** Whether it holds so many VIPs that a pass needs a turn of its own. */
  hasMany(): boolean {
    return this.#held.size > BATCH_SIZE;
  }

  /** Whether this VIP is held here, in any tenure or in the given one. */
  holds(address: string, epoch?: number): boolean {
    const held = this.#held.get(address);
    return held !== undefined && (epoch === undefined || held.epoch === epoch);
  }

  /** Whether VIPs that may leave later are still held. */
  isWithdrawing(): boolean {
    return this.#isWithdrawing;
  }

  /** Tells the link once more where the VIP is, if it is held here. */
  defend(address: string): void {
    this.#announcing.defend(address);
  }

  /** Whether this host could hold the desired VIPs, for whoever decides who shall. */
  eligibility(): Eligibility {
    return vipEligibility(this.#desired.vips, this.#parts.table.links());
  }

  /** Why the VIPs could not be fenced in when that was last tried, or null. */
  unfenced(): string | null {
    return this.#guard.trouble;
  }

  view(): readonly VipView[] {
    return this.#desired.vips.map((vip) => ({
      ...vip,
      ...this.#reports.of(vip.address, this.#desired.reason),
    }));
  }

  counters(): Readonly<VipCounters> {
    const { sent, failed } = this.#neighbours.counters;
    return { ...this.#counters, announcementsSent: sent, announcementsFailed: failed };
  }

  /** Calls back after each VIP that began or ended to be held. */
  onChange(listener: (transition: VipTransition) => void): void {
    this.#listeners.push(listener);
  }

  /** Lets go of everything and removes the fence, unless it is to stay, shut. */
  stop({ fenceStays = false }: { readonly fenceStays?: boolean } = {}): void {
    this.#watch?.close();
    this.#watch = null;
    this.#tidyTimer?.cancel();
    this.#desired = { ...this.#desired, hold: null, reason: 'stopped' };
    this.#letGo('stopped');
    if (!fenceStays) this.#parts.fence.disarm();
  }

  /** Observes, plans and acts without a reason of the kernel's. Nothing before {@link start}. */
  look(): void {
    this.#wake();
  }

  #wake(): void {
    // Before anything is desired, a former process's fence stands around what it knew.
    if (this.#watch === null || this.#desired === NOTHING) return;
    const now = this.#parts.clock.now();
    if (this.#isLarge() && this.#isSafe()) {
      // Each batch of claims wakes it, and a pass takes longer than a batch.
      if (this.#batchTimer === null) this.#queuePass();
      else this.#nextPassAt = Math.min(this.#nextPassAt, now + RETRY_EVERY_MS);
    } else if (this.#forbidden(now) === null || this.#held.size > 0) this.#pass();
    else this.#tidySoon();
  }

  #isLarge(): boolean {
    return this.hasMany() || this.#desired.vips.length > BATCH_SIZE;
  }

  #passSoon(): void {
    if (this.#isLarge()) this.#queuePass();
    else this.#pass();
  }

  #queuePass(): void {
    this.#queuedPass ??= queueAfterRest(this.#parts.clock, () => {
      this.#queuedPass = null;
      this.#pass();
    });
  }

  /** Renews now and follows the new VIPs in a queued pass, unless one of them must go at once. */
  #deferChange(): boolean {
    const { mayLeaveLater } = this.#parts;
    if (mayLeaveLater === undefined || !this.hasMany() || !this.#isSafe()) return false;
    const leaving = this.#leaving();
    if (!leaving.every(({ address }) => mayLeaveLater(address))) return false;
    this.#isWithdrawing = leaving.length > 0;
    this.#cancelClaims();
    this.#openFence();
    this.#scheduleDrop();
    this.#queuePass();
    return true;
  }

  /** Follows only the VIPs that differ from the last desire of the same tenure. */
  #amend(desired: VipDesired, deadline: Millis): void {
    const changed = changedAddresses(this.#desired, desired);
    this.#desired = desired;
    for (const address of changed) this.#unvisited.add(address);
    if (changed.size > 0) this.#pass(changed);
    this.renew(deadline);
  }

  #tidySoon(): void {
    this.#tidyTimer ??= this.#parts.clock.after(TIDY_AFTER_MS, () => {
      this.#tidyTimer = null;
      this.#passSoon();
    });
  }

  #isSafe(): boolean {
    const { clock, fence } = this.#parts;
    return this.#forbidden(clock.now()) === null && fence.intact();
  }

  /** Why nothing may be held at this moment, or null. */
  #forbidden(now: Millis): string | null {
    if (this.#desired.hold === null) return this.#desired.reason;
    this.#adoptExtension();
    return now < this.#deadline - this.#parts.marginMs ? null : LEASE_OVER;
  }

  #adoptExtension(): void {
    const { hold } = this.#desired;
    const until = hold === null ? 0 : (this.#parts.extender?.leaseUntil(hold.epoch) ?? 0);
    if (until <= this.#deadline) return;
    this.#deadline = until;
    this.#isExtended = true;
  }

  #openFence(): void {
    this.#parts.extender?.setFenceOpen(true);
    this.#adoptExtension();
    this.#isExtended = false;
    this.#parts.fence.open(this.#deadline);
    // After a pause, that call may have overwritten the other thread's later deadline.
    this.#adoptExtension();
    if (this.#isExtended) this.#parts.fence.open(this.#deadline);
  }

  /**
   * Observe, plan, act.
   *
   * @param scope the addresses to visit, if the fence can be amended; default: all, in turns
   */
  #pass(scope?: ReadonlySet<string>): void {
    const { clock, table, fence } = this.#parts;
    const forbidden = this.#forbidden(clock.now());
    if (forbidden !== null) {
      this.#letGo(forbidden);
      this.#guard.arm(this.#toGuard(), table.links());
      return;
    }
    if (this.#held.size > 0 && !fence.intact()) {
      const hadMany = this.hasMany();
      this.#dropUnguarded();
      // Releasing many VIPs is enough for one turn.
      if (hadMany) {
        this.#queuePass();
        return;
      }
    }
    const links = table.links();
    let trouble: string | null;
    if (clock.now() < this.#fenceRetryAt) trouble = FENCE_GONE;
    else if (fence.amend !== undefined) trouble = this.#visit(scope ?? this.#beginSweep(), links);
    else {
      trouble = this.#close(links);
      if (trouble === null) this.#reconcile(links);
    }
    if (trouble === null) return;
    this.#letGo(trouble);
    this.#nextPassAt = clock.now() + RETRY_EVERY_MS;
  }

  /** Marks all VIPs for a visit, and returns the first of them. */
  #beginSweep(): ReadonlySet<string> {
    const { vips, awaited = [] } = this.#desired;
    for (const { address } of [...vips, ...awaited]) this.#unvisited.add(address);
    return this.#nextToVisit();
  }

  #nextToVisit(): ReadonlySet<string> {
    return new Set([...this.#unvisited].slice(0, VISITS_PER_TURN));
  }

  /** Reconciles these addresses, and queues the unvisited ones. Returns the fence's trouble. */
  #visit(scope: ReadonlySet<string>, links: readonly Link[]): string | null {
    const { clock, table } = this.#parts;
    const { vips, awaited = [] } = this.#desired;
    const inScope = ({ address }: VipPlacement): boolean => scope.has(address);
    const all = [...vips, ...awaited];
    const added = all.filter(inScope).map(({ address }) => address);
    const removed = [...scope.difference(new Set(added))];
    this.#withdraw(removed, UNWANTED);
    for (const address of removed) this.#reports.forget(address);
    const trouble = this.#guard.amend({ added, removed }, all, links);
    if (trouble !== null) return trouble;
    const held = added.flatMap((address) => this.#held.get(address)?.vip ?? []);
    const ours = table.ours().filter(inScope);
    const steps = plan({ vips: vips.filter(inScope), links, ours, held });
    const claims = vipsOf(steps, 'claim', 'restore');
    for (const address of scope) this.#unvisited.delete(address);
    for (const { address } of claims.slice(BATCH_SIZE)) this.#unvisited.add(address);
    this.#follow(steps, claims.slice(0, BATCH_SIZE), links);
    if (this.#unvisited.size === 0) return null;
    this.#queuedVisit ??= queueAfterRest(clock, () => {
      this.#queuedVisit = null;
      this.#pass(this.#nextToVisit());
    });
    return null;
  }

  /** Others took the fence away: everything goes at once, and may come back behind a new one. */
  #dropUnguarded(): void {
    const { clock, fence, log } = this.#parts;
    const now = clock.now();
    this.#counters.fenceLosses++;
    if (now - this.#fenceLostAt < FENCE_RETRY_MS) this.#fenceRetryAt = now + FENCE_RETRY_MS;
    this.#fenceLostAt = now;
    const [held] = this.#held.values();
    const leaseLeftMs = Math.round(this.#deadline - now);
    const term = held?.epoch ?? null;
    log.error('vip.fence-missing', { fence: fence.kind, term, leaseLeftMs, reason: FENCE_GONE });
    this.#letGo(FENCE_GONE);
  }

  #reconcile(links: readonly Link[]): void {
    const { table, mayLeaveLater } = this.#parts;
    const steps = plan({
      vips: this.#desired.vips,
      links,
      ours: table.ours(),
      held: [...this.#held.values()].map((held) => held.vip),
      mayLeaveLater: (address) => this.#held.has(address) && mayLeaveLater?.(address) === true,
    });
    this.#isWithdrawing = steps.some(({ kind }) => kind === 'withdraw-later');
    if (this.#isWithdrawing) this.#queuePass();
    this.#follow(steps, vipsOf(steps, 'claim', 'restore'), links);
    const leaving = steps.filter((step) => step.kind === 'withdraw');
    // Fencing addresses that are gone does no harm, so after many it can wait for another turn.
    if (leaving.length > BATCH_SIZE) this.#tidySoon();
    else if (leaving.length > 0) this.#guard.arm(this.#toGuard(), links);
  }

  #follow(steps: readonly Step[], claims: readonly VipPlacement[], links: readonly Link[]): void {
    const { clock, passEveryMs = PASS_EVERY_MS } = this.#parts;
    const now = clock.now();
    const leaving = steps.filter((step) => step.kind === 'withdraw');
    for (const [reason, group] of Map.groupBy(leaving, (step) => step.reason)) {
      const addresses = group.map(({ address }) => address);
      this.#withdraw(addresses, reason);
    }
    this.#claimInBatches(this.#guard.claimable(claims, links), links);
    this.#keep(vipsOf(steps, 'keep'), links);
    for (const step of steps) {
      if (step.kind === 'wait') this.#explain(step.vip.address, step.reason);
    }
    if (now >= this.#refreshAt) this.#refreshAt = now + passEveryMs;
    const complete = this.#held.size === this.#desired.vips.length;
    this.#nextPassAt = now + (complete ? passEveryMs : RETRY_EVERY_MS);
    this.#scheduleDrop();
  }

  /** A claim does not wait for what a follower has prepared and what stands. */
  #close(links: readonly Link[]): string | null {
    const vips = this.#toGuard();
    if (this.#held.size === 0 && this.#guard.isReady(vips, links)) return null;
    // Who has answered here without a fence need not fall silent for it: from its first moment on
    // it lets pass what this lease allows, and no longer.
    if (this.#held.size === 0 && standHere(vips, links)) this.#openFence();
    // Waiting for the fence would leave them exposed for longer, and could outlast the lease.
    const exposed = this.#guard.exposed(vips, links);
    if (exposed.length > 0) this.#withdraw(exposed.slice(0, EXPOSED_PER_PASS), EXPOSED);
    if (exposed.length > EXPOSED_PER_PASS) this.#queuePass();
    return this.#guard.arm(vips, links);
  }

  /** What is to be guarded: what is desired, and what is held elsewhere until it has gone. */
  #toGuard(): readonly VipPlacement[] {
    const { vips, awaited = [] } = this.#desired;
    const [leaving, isDesired] = [this.#leaving(), memberOf(vips)];
    // One change of the fence after the last batch is enough.
    const keeps = this.#isWithdrawing && leaving.every(memberOf(this.#outgoing));
    this.#outgoing = keeps ? this.#outgoing.filter((vip) => !isDesired(vip)) : leaving;
    return [...vips, ...awaited, ...this.#outgoing];
  }

  #leaving(): readonly VipPlacement[] {
    const isDesired = memberOf(this.#desired.vips);
    return [...this.#held.values()].map(({ vip }) => vip).filter((held) => !isDesired(held));
  }

  #cancelClaims(): void {
    this.#batchTimer?.cancel();
    this.#batchTimer = null;
  }

  /** The next plan or release cancels the remaining batches. */
  #claimInBatches(vips: readonly VipPlacement[], links: readonly Link[]): void {
    this.#cancelClaims();
    if (vips.length > BATCH_SIZE) {
      this.#batchTimer = this.#parts.clock.after(BATCH_PAUSE_MS, () => {
        if (this.#isSafe()) this.#claimInBatches(vips.slice(BATCH_SIZE), links);
        else this.#pass();
      });
    }
    this.#claim(vips.slice(0, BATCH_SIZE), links);
  }

  #claim(vips: readonly VipPlacement[], links: readonly Link[]): void {
    const { clock } = this.#parts;
    const { hold } = this.#desired;
    if (hold === null || vips.length === 0) return;
    const put = this.#put(vips.flatMap((vip) => placeOf(vip, links)));
    if (put.length === 0) return;
    const now = clock.now();
    const late = this.#forbidden(now);
    if (late !== null) {
      const addresses = put.map(({ vip }) => vip.address);
      this.#withdraw(addresses, late);
      return;
    }
    this.#openFence();
    const former = new Map(put.map(({ vip }) => [vip.address, this.#held.get(vip.address)]));
    for (const { vip } of put) {
      const claimedAt = former.get(vip.address)?.claimedAt ?? now;
      this.#held.set(vip.address, { vip, epoch: hold.epoch, claimedAt });
    }
    this.#announcing.begin(put);
    for (const { vip } of put) this.#claimed(vip, former.get(vip.address) === undefined, now);
  }

  /** Those that could be put; what is left of the others goes. */
  #put(places: readonly Place[]): readonly Place[] {
    const { table, log } = this.#parts;
    const vips = places.map(({ vip }) => vip);
    const failures = table.put(vips, this.#lifetimeSeconds());
    for (const [vip, error] of failures) {
      if (error instanceof InvariantViolation) throw error;
      const reason = describeError(error);
      if (this.#explain(vip.address, reason)) log.warn('vip.claim-failed', { ...vip, reason });
      this.#withdraw([vip.address], reason);
    }
    return places.filter(({ vip }) => !failures.has(vip));
  }

  #claimed(vip: VipPlacement, isNew: boolean, now: Millis): void {
    const { log } = this.#parts;
    if (!isNew) {
      this.#counters.repairs++;
      log.warn('vip.repaired', { ...vip, reason: 'another process removed the address' });
      return;
    }
    this.#counters.claims++;
    const leaseLeftMs = Math.round(this.#deadline - now);
    const { reason, hold } = this.#desired;
    const epoch = hold?.epoch ?? null;
    log.info('vip.claimed', { ...vip, term: epoch, leaseLeftMs, reason });
    this.#tell({ address: vip.address, held: true, reason, epoch });
  }

  #keep(vips: readonly VipPlacement[], links: readonly Link[]): void {
    if (this.#parts.clock.now() >= this.#refreshAt && this.#refreshTimer === null) {
      this.#refresh(vips);
    }
    for (const vip of vips) {
      const link = links.find(({ name }) => name === vip.interface);
      if (link === undefined) continue;
      this.#explain(vip.address, linkTrouble(vip.interface, links) ?? this.#desired.reason);
      this.#announcing.see(vip, link);
    }
  }

  /** Extends the lifetimes of those that are still held, one batch per turn. */
  #refresh(vips: readonly VipPlacement[]): void {
    const { clock, table } = this.#parts;
    const batch = vips
      .slice(0, REFRESH_BATCH_SIZE)
      .flatMap(({ address }) => this.#held.get(address)?.vip ?? []);
    if (batch.length > 0) {
      for (const error of table.put(batch, this.#lifetimeSeconds()).values()) throw error;
    }
    if (vips.length <= REFRESH_BATCH_SIZE) return;
    this.#refreshTimer = clock.after(BATCH_PAUSE_MS, () => {
      this.#refreshTimer = null;
      if (this.#isSafe()) this.#refresh(vips.slice(REFRESH_BATCH_SIZE));
      else this.#pass();
    });
  }

  /** Lets go of everything. Whatever fails, the rest is tried; then the first failure is thrown. */
  #letGo(reason: string): void {
    const { fence, table } = this.#parts;
    this.#cancelClaims();
    this.#refreshTimer?.cancel();
    this.#refreshTimer = null;
    this.#queuedPass?.cancel();
    this.#queuedPass = null;
    this.#queuedVisit?.cancel();
    this.#queuedVisit = null;
    this.#isWithdrawing = false;
    this.#dropTimer?.cancel();
    this.#dropTimer = null;
    this.#nextPassAt = Number.NEGATIVE_INFINITY;
    const failures: unknown[] = [];
    const attempt = (act: () => void): void => {
      try {
        act();
      } catch (error) {
        failures.push(error);
      }
    };
    attempt(() => this.#parts.extender?.setFenceOpen(false));
    attempt(() => fence.shut());
    this.#noteLateDrop();
    attempt(() => this.#withdraw([...this.#held.keys()], reason));
    attempt(() => {
      const left = table.ours().map(({ address }) => address);
      if (left.length > 0) this.#withdraw(left, reason);
    });
    for (const vip of this.#desired.vips) this.#explain(vip.address, reason);
    if (failures.length === 0) return;
    // What stays must at least be mute, also where somebody took the fence away.
    fence.allowBlocking?.(true);
    attempt(() => fence.arm(table.ours()));
    throw cannotLetGo(failures[0]);
  }

  /** The lease ended while something was held: the kernel's fence stood in for this process. */
  #noteLateDrop(): void {
    const lateMs = Math.round(this.#parts.clock.now() - this.#deadline);
    const [held] = this.#held.values();
    if (held === undefined || lateMs < 0) return;
    this.#counters.lateDrops++;
    const heldMs = Math.round(this.#parts.clock.now() - held.claimedAt);
    const reason = 'the agent stalled: the fence expired before it released the VIP';
    this.#parts.log.warn('vip.fence-expired', { term: held.epoch, heldMs, lateMs, reason });
  }

  #withdraw(addresses: readonly string[], reason: string): void {
    for (const address of addresses) this.#announcing.end(address);
    this.#parts.table.remove(addresses);
    const gone = addresses.flatMap((address) => this.#held.get(address) ?? []);
    for (const address of addresses) {
      if (!this.#held.delete(address)) this.#explain(address, reason);
    }
    this.#counters.withdrawals += gone.length;
    this.#logWithdrawn(gone, reason);
    for (const { vip, epoch } of gone) {
      this.#tell({ address: vip.address, held: false, reason, epoch });
    }
  }

  /** The end of a hold cannot be spread over turns, so the log counts what exceeds one batch. */
  #logWithdrawn(gone: readonly HeldVip[], reason: string): void {
    const { clock, log } = this.#parts;
    const now = clock.now();
    const leaseLeftMs = Math.round(this.#deadline - now);
    for (const { vip, epoch: term, claimedAt } of gone.slice(0, BATCH_SIZE)) {
      const heldMs = Math.round(now - claimedAt);
      log.info('vip.withdrawn', { address: vip.address, term, heldMs, leaseLeftMs, reason });
    }
    const count = gone.length - BATCH_SIZE;
    if (count > 0) log.info('vip.withdrawn-more', { count, reason });
  }

  #lifetimeSeconds(): number {
    const leftMs = Math.max(0, this.#deadline - this.#parts.clock.now());
    return Math.ceil(leftMs / 1000) + SPARE_LIFETIME_SECONDS;
  }

  /** Set anew with each renewal: to be woken by an old one costs an idle host more. */
  #scheduleDrop(): void {
    this.#announcing.renew?.(this.#deadline);
    this.#dropTimer?.cancel();
    const { clock, marginMs } = this.#parts;
    this.#dropTimer = clock.after(this.#deadline - marginMs - clock.now(), () => {
      this.#dropTimer = null;
      if (this.#forbidden(clock.now()) !== null) this.#pass();
      else this.#scheduleDrop();
    });
  }

  /** Notes the reason for a VIP's state; whether it is news. */
  #explain(address: string, reason: string): boolean {
    return this.#reports.explain(address, reason, this.#desired.reason);
  }

  #tell(transition: VipTransition): void {
    this.#reports.changed(transition.address, transition.held, transition.reason);
    for (const listener of this.#listeners) listener(transition);
  }
}
