/**
 * Keeps VIPs on this host until a deadline, and removes them before that deadline passes.
 *
 * The caller decides who may hold what. Suppose that n1 wins an election. Its agent calls `set`
 * with the VIPs and a *hold*, which is the permission to hold them until the end of the lease
 * (hold.ts). It then calls `renew` with a later deadline after each acknowledged heartbeat. If the
 * renewals stop, the controller releases the VIPs by itself. Service VIPs and ECMP VIPs use the
 * same class, with a grant in place of the lease.
 *
 * A *pass* compares the kernel with the desired state, and corrects the kernel (reconciler.ts).
 * Passes are too slow to run at each heartbeat, so this file decides when one is needed. Rules such
 * as R11 are in docs/design/lease.md.
 */
import type { Millis } from '../base/clock.ts';
import type { HeldVips } from './held-vips.ts';
import { HoldState, NOTHING } from './hold.ts';
import { type Eligibility, vipEligibility } from './interface-choice.ts';
import { changedAddresses, samePlacements } from './plan.ts';
import type { VipDesired, VipTransition, VipView } from './ports.ts';
import { type VipControllerDeps, VipReconciler } from './reconciler.ts';

export type VipCounters = HeldVips['counters'];

/**
 * Invariants (test/unit/vip/invariants.test.ts checks the first three in random runs):
 * - An address is added only after the fence covers it. It is announced only if the lease is still
 *   valid at a time that was read after the address was added.
 * - A VIP is held only under the current hold's epoch, and never without a hold.
 * - While this process runs, it holds nothing past `deadline - marginMs`. If the process stalls,
 *   the fence blocks the VIPs at the deadline.
 * - The process may have been paused at any point, so no call acts on a time that was read earlier.
 * - If a VIP cannot be removed, the call throws, and the caller must end the process.
 */
export class VipController {
  readonly #deps: VipControllerDeps;
  readonly #hold: HoldState;
  readonly #reconciler: VipReconciler;
  readonly #held: HeldVips;
  /** The subscription to changes of addresses and links. Set by `start`, and cleared by `stop`. */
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
   * Sets the desired state. Repeating a call changes nothing.
   *
   * If the call takes a VIP away, the kernel has deleted the address by the time it returns. If it
   * ends the hold, the fence is closed too. The exception is a large number of VIPs that leave
   * while the hold goes on: those are removed in batches, and {@link isWithdrawing} is true
   * meanwhile.
   */
  set(desired: VipDesired): void {
    const before = this.#hold.desired;
    const { hold } = desired;
    const isSameHold = hold !== null && hold.epoch === before.hold?.epoch;
    this.#hold.desired = desired;
    if (isSameHold && this.#deps.fence.amend !== undefined) {
      // This fence can be changed address by address, so the pass covers only what has changed.
      const changed = changedAddresses(before, desired);
      if (changed.size > 0) this.#reconciler.pass(changed);
      this.renew(hold.deadline);
      return;
    }
    const sameVips =
      samePlacements(desired.vips, before.vips) &&
      samePlacements(desired.awaited ?? [], before.awaited ?? []);
    if (hold === null && before.hold === null && sameVips) {
      // This host held nothing and still holds nothing, so only the reason for `status` can differ.
      // That happens during an election, which a pass with its kernel queries would delay.
      for (const vip of desired.vips) this.#held.explain(vip.address, desired.reason);
      return;
    }
    this.#held.reports.keepOnly(desired.vips.map(({ address }) => address));
    if (isSameHold) {
      if (sameVips && this.#held.size === desired.vips.length) {
        // All desired VIPs are held already, so no pass is needed. A renewal takes in a later
        // deadline, and also releases the VIPs if the lease has ended or the fence is gone.
        if (hold.deadline > this.#hold.deadline || !this.#hold.isSafe()) this.renew(hold.deadline);
        return;
      }
      this.#hold.extend(hold.deadline);
      if (this.#reconciler.deferChange()) return;
    } else if (hold !== null) {
      // Another host may have held the VIPs between the old hold and the new one. So they are
      // released, and then claimed and announced afresh.
      this.#reconciler.releaseAll('a new term began');
      this.#hold.deadline = hold.deadline;
    } else if (before.hold !== null) {
      this.#reconciler.releaseAll(desired.reason);
      this.#reconciler.cleanUpLater();
      return;
    }
    this.#reconciler.pass();
  }

  /**
   * Extends the hold until `deadline`, and keeps the fence open for that long. This runs at every
   * heartbeat, so it starts a pass only if one is due or something is wrong. Ignored without a
   * hold.
   */
  renew(deadline: Millis): void {
    if (this.#hold.desired.hold === null) return;
    const isExtension = this.#hold.extend(deadline);
    const { clock, fence } = this.#deps;
    const now = clock.now();
    const allowed = this.#hold.forbidden(now) === null;
    const isPassDue = now >= this.#reconciler.nextPassAt;
    // The caller renews twice for each heartbeat: when it sends the heartbeat, and when a quorum
    // acknowledges it. Only the second call brings a later deadline, so the first ends here.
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

  /** Whether so many VIPs are held that a pass needs a turn of the event loop to itself. */
  hasMany(): boolean {
    return this.#held.areMany();
  }

  /** Whether this VIP is held here. With `epoch`, only if it was claimed under that hold. */
  holds(address: string, epoch?: number): boolean {
    const held = this.#held.byAddress.get(address);
    return held !== undefined && (epoch === undefined || held.epoch === epoch);
  }

  /** Whether some VIPs that are no longer desired are still held, and wait for their batch. */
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

  /** Why the last attempt to set up the fence failed, or null if it succeeded. */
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

  /**
   * Makes sure that a pass follows, as after a change of the host. Ignored before {@link start}.
   */
  check(): void {
    // Before the first `set`, a pass would set up the fence for no VIPs. That would replace the
    // previous agent's fence, which may still be blocking a VIP.
    if (this.#watch !== null && this.#hold.desired !== NOTHING) this.#reconciler.wake();
  }
}
