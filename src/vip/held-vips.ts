/** The VIPs that this host holds: adds, announces, refreshes and removes their addresses. */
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

/** Refreshing an address costs less than adding and announcing it. */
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

export class HeldVips {
  readonly reports: Reports;
  readonly announcer: VipAnnouncer;
  readonly listeners: ((transition: VipTransition) => void)[] = [];
  readonly counters = {
    claims: 0,
    withdrawals: 0,
    fenceRenewals: 0,
    /** The fence was found missing or bypassed while a VIP was held. */
    fenceLosses: 0,
    /** Releases after the lease had ended, when only the fence blocked the VIP. */
    lateDrops: 0,
    /** Addresses added again after another process removed them. */
    repairs: 0,
  };
  readonly #deps: HeldVipsDeps;
  readonly #hold: HoldState;
  readonly #onUnsafe: () => void;
  readonly #held = new Map<string, HeldVip>();
  #dropTimer: Timer | null = null;
  #batchTimer: Timer | null = null;
  #refreshTimer: Timer | null = null;

  /** @param onUnsafe called when a timer finds the lease expired or the fence gone; must release */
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

  /** Whether there are so many that a pass needs its own turn of the event loop. */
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

  /** The next call or a release cancels the remaining batches. */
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

  /** R7: add the address, read the clock again, open the fence, announce. */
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

  /** Returns the places whose address was added, and withdraws the others. */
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

  /** Extends the lifetimes of those still held, one batch per turn. No-op during a refresh. */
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

  /** R10. Resetting the timer at each renewal costs an idle host less than being woken by it. */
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
    // An address that remains must be fenced, even if another process removed the fence.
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

  /** The end of a hold cannot be spread over turns, so the log counts what exceeds one batch. */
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

  /** Records the reason for a VIP's state. Returns whether it changed. */
  explain(address: string, reason: string): boolean {
    return this.reports.explain(address, reason, this.#hold.desired.reason);
  }

  #notify(transition: VipTransition): void {
    this.reports.changed(transition.address, transition.held, transition.reason);
    for (const listener of this.listeners) listener(transition);
  }
}
