/**
 * Adds, announces, refreshes and removes the addresses of the VIPs that this host holds.
 *
 * The reconciler decides what to change, and this file does it in a safe order. To *claim* a VIP is
 * to add its address, open the fence and announce the VIP. To *withdraw* a VIP is to delete its
 * address. Each address has a lifetime of a few seconds, so that the kernel deletes it if the agent
 * is gone, and to *refresh* a VIP is to renew that lifetime.
 *
 * This thread also renews the lease. If n2 takes over 100 VIPs, it therefore claims them in
 * batches, and checks the lease again before each batch. Rules such as R7 are in
 * docs/design/lease.md.
 */
import { InvariantViolation } from '../base/assert.ts';
import type { Millis, Timer } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { MANY_VIPS } from '../base/thresholds.ts';
import { BATCH_PAUSE_MS, BATCH_SIZE, NeighborAnnouncer, placeOf } from './announcing.ts';
import type { HoldDeps, HoldState } from './hold.ts';
import type {
  AddressTable,
  AnnounceLink,
  AnnouncerFactory,
  Link,
  Place,
  VipAnnouncer,
  VipPlacement,
  VipTransition,
} from './ports.ts';
import { Reports } from './reports.ts';

/**
 * How many addresses have their lifetime renewed in one batch. This is more than in a batch of
 * claims, because a refresh sends no announcement.
 */
const REFRESH_BATCH_SIZE = 4 * BATCH_SIZE;

export interface HeldVipsDeps extends HoldDeps {
  readonly table: AddressTable;
  readonly link: AnnounceLink;
  readonly log: Logger;
  /** The default announces every VIP by ARP or NDP. */
  readonly announcer?: AnnouncerFactory | undefined;
}

interface HeldVip {
  readonly vip: VipPlacement;
  readonly epoch: number;
  readonly claimedAt: Millis;
}

/**
 * Invariants:
 * - A VIP is in `#held` from just before its first announcement until its address is deleted.
 * - The listeners hear of each claim and each withdrawal once, so for one VIP the two alternate.
 * - When {@link releaseAll} returns, the fence is closed, nothing is held, and no timer is left.
 */
export class HeldVips {
  readonly reports: Reports;
  readonly announcer: VipAnnouncer;
  readonly listeners: ((transition: VipTransition) => void)[] = [];
  readonly counters = {
    claims: 0,
    withdrawals: 0,
    fenceRenewals: 0,
    /** How often the fence was found missing or bypassed while a VIP was held. */
    fenceLosses: 0,
    /** Releases that came after the lease had ended, so that only the fence had blocked the VIP. */
    lateDrops: 0,
    /** Addresses added again after another process removed them. */
    repairs: 0,
  };
  readonly #deps: HeldVipsDeps;
  readonly #hold: HoldState;
  readonly #onUnsafe: () => void;
  /** By address. Added by `#claim`, and removed by {@link withdraw}. */
  readonly #held = new Map<string, HeldVip>();
  /** Releases the VIPs shortly before the deadline. Each {@link scheduleRelease} replaces it. */
  #dropTimer: Timer | null = null;
  /** The next batch of claims. Null after the last batch, and after {@link cancelClaims}. */
  #batchTimer: Timer | null = null;
  /** The next batch of refreshes. Null after the last batch, and after {@link releaseAll}. */
  #refreshTimer: Timer | null = null;

  /**
   * @param onUnsafe must release the VIPs. Called when a timer finds that the lease has expired or
   *   that the fence is gone.
   */
  constructor(deps: HeldVipsDeps, hold: HoldState, onUnsafe: () => void) {
    this.#deps = deps;
    this.#hold = hold;
    this.#onUnsafe = onUnsafe;
    this.reports = new Reports(deps.clock);
    const mayAnnounce = (now: Millis): boolean => {
      if (hold.forbidden(now) === null) return true;
      onUnsafe();
      return false;
    };
    const { clock, link, table, log } = deps;
    const neighbors = new NeighborAnnouncer({ clock, link, table, log, mayAnnounce });
    this.announcer = deps.announcer?.(neighbors, mayAnnounce) ?? neighbors;
  }

  get byAddress(): ReadonlyMap<string, HeldVip> {
    return this.#held;
  }

  get size(): number {
    return this.#held.size;
  }

  placements(): readonly VipPlacement[] {
    return [...this.#held.values()].map(({ vip }) => vip);
  }

  /** Whether so many VIPs are held that checking them needs a turn of the event loop to itself. */
  areMany(): boolean {
    return this.#held.size > MANY_VIPS;
  }

  /** Whether a batch of claims is still waiting. */
  isClaiming(): boolean {
    return this.#batchTimer !== null;
  }

  cancelClaims(): void {
    this.#batchTimer?.cancel();
    this.#batchTimer = null;
  }

  /**
   * Claims one batch of the VIPs now, and the others from timers. Another call, or
   * {@link releaseAll}, cancels the batches that are still waiting.
   */
  claimInBatches(vips: readonly VipPlacement[], links: readonly Link[]): void {
    this.cancelClaims();
    if (vips.length > BATCH_SIZE) {
      this.#batchTimer = this.#deps.clock.after(BATCH_PAUSE_MS, () => {
        if (this.#hold.isSafe()) this.claimInBatches(vips.slice(BATCH_SIZE), links);
        else this.#onUnsafe();
      });
    }
    this.#claim(vips.slice(0, BATCH_SIZE), links);
  }

  /**
   * Claims one batch (R7). The process can be paused while it adds the addresses, and another host
   * may hold the VIPs by the time it resumes. So it reads the clock again afterward, and opens the
   * fence and announces only if the lease is still valid.
   */
  #claim(vips: readonly VipPlacement[], links: readonly Link[]): void {
    const { hold } = this.#hold.desired;
    if (hold === null || vips.length === 0) return;
    const added = this.#add(vips.flatMap((vip) => placeOf(vip, links)));
    if (added.length === 0) return;
    const now = this.#deps.clock.now();
    const late = this.#hold.forbidden(now);
    if (late !== null) {
      const addresses = added.map(({ vip }) => vip.address);
      this.withdraw(addresses, late);
      return;
    }
    this.#hold.openFence();
    const former = new Map(added.map(({ vip }) => [vip.address, this.#held.get(vip.address)]));
    for (const { vip } of added) {
      const claimedAt = former.get(vip.address)?.claimedAt ?? now;
      this.#held.set(vip.address, { vip, epoch: hold.epoch, claimedAt });
    }
    this.announcer.begin(added);
    for (const { vip } of added) this.#claimed(vip, former.get(vip.address) === undefined, now);
  }

  /** Adds the addresses to the kernel, and returns those that succeeded. Withdraws the others. */
  #add(places: readonly Place[]): readonly Place[] {
    const { table, log } = this.#deps;
    const vips = places.map(({ vip }) => vip);
    const failures = table.put(vips, this.#hold.lifetimeSeconds());
    for (const [vip, error] of failures) {
      if (error instanceof InvariantViolation) throw error;
      const reason = describeError(error);
      if (this.explain(vip.address, reason)) log.warn('vip.claim-failed', { ...vip, reason });
      this.withdraw([vip.address], reason);
    }
    return places.filter(({ vip }) => !failures.has(vip));
  }

  #claimed(vip: VipPlacement, isNew: boolean, now: Millis): void {
    const { log } = this.#deps;
    if (!isNew) {
      this.counters.repairs++;
      log.warn('vip.repaired', { ...vip, reason: 'another process removed the address' });
      return;
    }
    this.counters.claims++;
    const { reason, hold } = this.#hold.desired;
    const epoch = hold?.epoch ?? null;
    log.info('vip.claimed', { ...vip, term: epoch, leaseLeftMs: this.#hold.leftMs(now), reason });
    this.#notify({ address: vip.address, held: true, reason, epoch });
  }

  /**
   * Renews the lifetimes of these VIPs in batches, and skips any that are no longer held. Does
   * nothing while an earlier call still has batches waiting.
   */
  refresh(vips: readonly VipPlacement[]): void {
    if (this.#refreshTimer !== null) return;
    const { clock, table } = this.#deps;
    const batch = vips
      .slice(0, REFRESH_BATCH_SIZE)
      .flatMap(({ address }) => this.#held.get(address)?.vip ?? []);
    if (batch.length > 0) {
      for (const error of table.put(batch, this.#hold.lifetimeSeconds()).values()) throw error;
    }
    if (vips.length <= REFRESH_BATCH_SIZE) return;
    this.#refreshTimer = clock.after(BATCH_PAUSE_MS, () => {
      this.#refreshTimer = null;
      if (this.#hold.isSafe()) this.refresh(vips.slice(REFRESH_BATCH_SIZE));
      else this.#onUnsafe();
    });
  }

  /**
   * Sets the timer that releases the VIPs `marginMs` before the deadline (R10). Each renewal of the
   * lease cancels the timer and sets a new one. The alternative is to let the old timer fire, and
   * set a new one only then, but those wake-ups would cost an idle host more CPU.
   */
  scheduleRelease(): void {
    this.announcer.renew?.(this.#hold.deadline);
    this.#dropTimer?.cancel();
    const { clock, marginMs } = this.#deps;
    this.#dropTimer = clock.after(this.#hold.deadline - marginMs - clock.now(), () => {
      this.#dropTimer = null;
      if (this.#hold.forbidden(clock.now()) !== null) this.#onUnsafe();
      else this.scheduleRelease();
    });
  }

  /** Closes the fence and removes every address. Tries all steps, then throws the first error. */
  releaseAll(reason: string): void {
    const { fence, table, extender } = this.#deps;
    this.cancelClaims();
    this.#refreshTimer?.cancel();
    this.#refreshTimer = null;
    this.#dropTimer?.cancel();
    this.#dropTimer = null;
    const failures: unknown[] = [];
    const attempt = (act: () => void): void => {
      try {
        act();
      } catch (error) {
        failures.push(error);
      }
    };
    attempt(() => extender?.setFenceOpen(false));
    attempt(() => fence.shut());
    this.#noteLateRelease();
    attempt(() => this.withdraw([...this.#held.keys()], reason));
    attempt(() => {
      const left = table.ours().map(({ address }) => address);
      if (left.length > 0) this.withdraw(left, reason);
    });
    for (const vip of this.#hold.desired.vips) this.explain(vip.address, reason);
    if (failures.length === 0) return;
    // A step has failed, so an address may still be on this host, and the agent is about to exit.
    // Arm the fence for what is left, in case another program has removed the fence. This may
    // block.
    fence.allowBlocking?.(true);
    attempt(() => fence.arm(table.ours()));
    throw new OperatingError({
      code: 'vip-stuck',
      message: `the VIP could not be withdrawn: ${describeError(failures[0])}`,
      hint: 'the agent exits now, and `holdfast cleanup` removes what is left',
      cause: failures[0],
    });
  }

  #noteLateRelease(): void {
    const { clock, log } = this.#deps;
    const lateMs = Math.round(clock.now() - this.#hold.deadline);
    const [held] = this.#held.values();
    if (held === undefined || lateMs < 0) return;
    this.counters.lateDrops++;
    const heldMs = Math.round(clock.now() - held.claimedAt);
    const reason = 'the agent stalled: the fence expired before it released the VIP';
    log.warn('vip.fence-expired', { term: held.epoch, heldMs, lateMs, reason });
  }

  withdraw(addresses: readonly string[], reason: string): void {
    for (const address of addresses) this.announcer.end(address);
    this.#deps.table.remove(addresses);
    const gone = addresses.flatMap((address) => this.#held.get(address) ?? []);
    for (const address of addresses) {
      if (!this.#held.delete(address)) this.explain(address, reason);
    }
    this.counters.withdrawals += gone.length;
    this.#logWithdrawn(gone, reason);
    for (const { vip, epoch } of gone) {
      this.#notify({ address: vip.address, held: false, reason, epoch });
    }
  }

  /**
   * Logs one line for each VIP, up to one batch, and only a count for the rest. When the lease
   * ends, all VIPs go at once, and a line for each of many VIPs would stall this thread.
   */
  #logWithdrawn(gone: readonly HeldVip[], reason: string): void {
    const { clock, log } = this.#deps;
    const now = clock.now();
    const leaseLeftMs = this.#hold.leftMs(now);
    for (const { vip, epoch: term, claimedAt } of gone.slice(0, BATCH_SIZE)) {
      const heldMs = Math.round(now - claimedAt);
      log.info('vip.withdrawn', { address: vip.address, term, heldMs, leaseLeftMs, reason });
    }
    const count = gone.length - BATCH_SIZE;
    if (count > 0) log.info('vip.withdrawn-more', { count, reason });
  }

  /** Records why a VIP is held or not held, for `status`. Returns whether the reason is new. */
  explain(address: string, reason: string): boolean {
    return this.reports.explain(address, reason, this.#hold.desired.reason);
  }

  #notify(transition: VipTransition): void {
    this.reports.changed(transition.address, transition.held, transition.reason);
    for (const listener of this.listeners) listener(transition);
  }
}
