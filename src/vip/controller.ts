/**
 * Holds the VIPs while its owner's lease lasts, and releases them before it ends. The owner sets
 * the desired state and renews the deadline (`hold.ts`). This file decides when that needs a pass
 * (`reconciler.ts`), which claims and withdraws addresses (`held-vips.ts`).
 *
 * Invariants:
 * - An address is added only behind an armed fence, and announced only if the lease is valid at a
 *   time read after it was added.
 * - This process holds nothing past `deadline - marginMs`. If it stalls, the fence blocks the VIP.
 * - Every entry point reads the clock first, because the process may have been paused.
 * - A failed release throws, and the caller must end the process.
 */
import type { Millis } from '../base/clock.ts';
import type { HeldVips } from './held-vips.ts';
import { HoldState, NOTHING } from './hold.ts';
import { type Eligibility, vipEligibility } from './placement.ts';
import { changedAddresses, samePlacements } from './plan.ts';
import type { VipDesired, VipTransition, VipView } from './ports.ts';
import { type VipControllerDeps, VipReconciler } from './reconciler.ts';

export type VipCounters = HeldVips['counters'];

export class VipController {
  readonly #deps: VipControllerDeps;
  readonly #hold: HoldState;
  readonly #reconciler: VipReconciler;
  readonly #held: HeldVips;
  #watch: { close(): void } | null = null;

  constructor(deps: VipControllerDeps) {
    this.#deps = deps;
    this.#hold = new HoldState(deps);
    this.#reconciler = new VipReconciler(deps, this.#hold);
    this.#held = this.#reconciler.held;
  }

  /** Removes the VIPs of a previous process (R11), and starts watching addresses and links. */
  start(): void {
    this.#reconciler.releaseAll('left over from a previous agent');
    this.#watch = this.#deps.table.watch((mayLackRules) => {
      if (mayLackRules === true) this.#deps.fence.verify?.();
      this.check();
    });
  }

  /**
   * Sets the desired state; idempotent. When a withdrawal returns, the kernel has closed the fence
   * and deleted the address. {@link isWithdrawing} reports the one exception.
   */
  set(desired: VipDesired): void {
    const before = this.#hold.desired;
    const { hold } = desired;
    const isSameTenure = hold !== null && hold.epoch === before.hold?.epoch;
    this.#hold.desired = desired;
    if (isSameTenure && this.#deps.fence.amend !== undefined) {
      const changed = changedAddresses(before, desired);
      if (changed.size > 0) this.#reconciler.pass(changed);
      this.renew(hold.deadline);
      return;
    }
    const sameVips =
      samePlacements(desired.vips, before.vips) &&
      samePlacements(desired.awaited ?? [], before.awaited ?? []);
    if (hold === null && before.hold === null && sameVips) {
      // Only the leader has changed. Querying the kernel now would delay the election.
      for (const vip of desired.vips) this.#held.explain(vip.address, desired.reason);
      return;
    }
    this.#held.reports.keepOnly(desired.vips.map(({ address }) => address));
    if (isSameTenure) {
      if (sameVips && this.#held.size === desired.vips.length) {
        // Only the deadline can have changed. A renewal checks the clock and the fence.
        if (hold.deadline > this.#hold.deadline || !this.#hold.isSafe()) this.renew(hold.deadline);
        return;
      }
      this.#hold.extend(hold.deadline);
      if (this.#reconciler.deferChange()) return;
    } else if (hold !== null) {
      // A new tenure inherits no VIP, even briefly.
      this.#reconciler.releaseAll('a new term began');
      this.#hold.deadline = hold.deadline;
    } else if (before.hold !== null) {
      this.#reconciler.releaseAll(desired.reason);
      this.#reconciler.cleanUpLater();
      return;
    }
    this.#reconciler.pass();
  }

  /** A round was acknowledged, so the lease lasts until `deadline`. Cheap; no-op without a hold. */
  renew(deadline: Millis): void {
    if (this.#hold.desired.hold === null) return;
    const isExtension = this.#hold.extend(deadline);
    const { clock, fence } = this.#deps;
    const now = clock.now();
    const allowed = this.#hold.forbidden(now) === null;
    const isPassDue = now >= this.#reconciler.nextPassAt;
    // Each round causes two calls: when it is sent and when it is acknowledged.
    if (allowed && !isExtension && !isPassDue) return;
    if (this.#held.size === 0) {
      if (allowed && isPassDue) this.#reconciler.passSoon();
    } else if (allowed && fence.intact()) {
      this.#hold.openFence();
      this.#held.counters.fenceRenewals++;
      this.#held.scheduleRelease();
      if (isPassDue) this.#reconciler.passSoon();
    } else this.#reconciler.pass();
  }

  /** Whether any VIP is held here. */
  holding(): boolean {
    return this.#held.size > 0;
  }

  /** Whether it holds so many VIPs that a pass needs a turn of its own. */
  hasMany(): boolean {
    return this.#held.areMany();
  }

  /** Whether this VIP is held here, in any tenure or in the given one. */
  holds(address: string, epoch?: number): boolean {
    const held = this.#held.byAddress.get(address);
    return held !== undefined && (epoch === undefined || held.epoch === epoch);
  }

  /** Whether VIPs that may leave later are still held. */
  isWithdrawing(): boolean {
    return this.#reconciler.isWithdrawing;
  }

  /** Announces the VIP again, if it is held here. */
  defend(address: string): void {
    this.#held.announcer.defend(address);
  }

  /** Whether this host could hold the desired VIPs. */
  eligibility(): Eligibility {
    return vipEligibility(this.#hold.desired.vips, this.#deps.table.links());
  }

  /** The error of the last attempt to arm the fence, or null. */
  unfenced(): string | null {
    return this.#reconciler.guard.error;
  }

  view(): readonly VipView[] {
    const { vips, reason } = this.#hold.desired;
    return vips.map((vip) => ({ ...vip, ...this.#held.reports.of(vip.address, reason) }));
  }

  counters(): Readonly<VipCounters> {
    return { ...this.#held.counters };
  }

  /** Calls `listener` after each claim and each withdrawal. */
  onChange(listener: (transition: VipTransition) => void): void {
    this.#held.listeners.push(listener);
  }

  /** Releases all VIPs and removes the fence. With `fenceStays`, the fence stays, closed. */
  stop({ fenceStays = false }: { readonly fenceStays?: boolean } = {}): void {
    this.#watch?.close();
    this.#watch = null;
    this.#reconciler.cancelCleanup();
    this.#hold.desired = { ...this.#hold.desired, hold: null, reason: 'stopped' };
    this.#reconciler.releaseAll('stopped');
    if (!fenceStays) this.#deps.fence.disarm();
  }

  /** Reconciles as if an address or a link had changed. No-op before {@link start}. */
  check(): void {
    // Until a state is desired, the previous process's fence keeps covering its VIPs.
    if (this.#watch !== null && this.#hold.desired !== NOTHING) this.#reconciler.wake();
  }
}
