/**
 * Stores which VIPs this host should hold, and until when. That permission is a *hold*: the lease
 * or a grant, with its deadline. The fence is opened from here, and never beyond that deadline.
 *
 * The deadline can come from two threads. While the main thread on the leader n1 is busy, n1's
 * *standby thread* renews the lease and the fence in its place (rule R15 in docs/design/lease.md).
 * So before the main thread judges the lease, it asks that thread, the `extender`, for a later
 * deadline.
 */
import type { Clock, Millis } from '../base/clock.ts';
import type { Fence, LeaseExtender, VipDesired } from './ports.ts';

const LEASE_OVER = 'the lease has expired';
/**
 * A VIP's address is added with a lifetime, so that the kernel deletes the address if the agent is
 * gone. The agent renews the lifetime every second. The lifetime is this many seconds longer than
 * the rest of the lease, so that the address survives two missed renewals while the lease is valid.
 */
const SPARE_LIFETIME_SECONDS = 2;

/** The desired state until the first call of `VipController.set`. */
export const NOTHING: VipDesired = { vips: [], hold: null, reason: 'starting' };

export interface HoldDeps {
  readonly clock: Clock;
  readonly fence: Fence;
  /** The VIPs are released this long before the lease ends. */
  readonly marginMs: Millis;
  readonly extender?: LeaseExtender | undefined;
}

/** Invariant: within one hold, `deadline` never decreases. */
export class HoldState {
  readonly #deps: HoldDeps;
  /** Written only by the controller, in `set` and `stop`. */
  desired: VipDesired = NOTHING;
  /**
   * The latest known end of the hold. The controller sets it when a hold begins, and `extend` and
   * the standby thread raise it. It means nothing while `desired.hold` is null.
   */
  deadline: Millis = 0;
  /** Set when a later deadline is taken from the standby thread, and cleared by `openFence`. */
  #isExtended = false;

  constructor(deps: HoldDeps) {
    this.#deps = deps;
  }

  /** Raises the deadline, and never lowers it. Returns whether the fence needs a new deadline. */
  extend(deadline: Millis): boolean {
    const isExtension = deadline > this.deadline || this.#isExtended;
    this.deadline = Math.max(this.deadline, deadline);
    return isExtension;
  }

  /** The reason why nothing may be held at `now`, or null. */
  forbidden(now: Millis): string | null {
    if (this.desired.hold === null) return this.desired.reason;
    this.#adoptExtension();
    return now < this.deadline - this.#deps.marginMs ? null : LEASE_OVER;
  }

  /** Whether the lease is valid and the fence is intact. */
  isSafe(): boolean {
    const { clock, fence } = this.#deps;
    return this.forbidden(clock.now()) === null && fence.intact();
  }

  openFence(): void {
    this.#deps.extender?.setFenceOpen(true);
    this.#adoptExtension();
    this.#isExtended = false;
    this.#deps.fence.open(this.deadline);
    // If this thread was paused just before that call, the standby thread may have written a later
    // deadline meanwhile, which the call has now overwritten. Write the later deadline again.
    this.#adoptExtension();
    if (this.#isExtended) this.#deps.fence.open(this.deadline);
  }

  /** The time until the deadline, rounded for the log. Negative once the deadline has passed. */
  leftMs(now: Millis): Millis {
    return Math.round(this.deadline - now);
  }

  /** The lifetime to give an address that is added or refreshed now. */
  lifetimeSeconds(): number {
    const leftMs = Math.max(0, this.deadline - this.#deps.clock.now());
    return Math.ceil(leftMs / 1000) + SPARE_LIFETIME_SECONDS;
  }

  #adoptExtension(): void {
    const { hold } = this.desired;
    const until = hold === null ? 0 : (this.#deps.extender?.leaseUntil(hold.epoch) ?? 0);
    if (until <= this.deadline) return;
    this.deadline = until;
    this.#isExtended = true;
  }
}
