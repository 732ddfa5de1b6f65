/**
 * Makes the kernel match the desired VIPs. One run of that is a *pass*:
 *
 * 1. If the lease or grant has ended, or the fence is gone, release all VIPs.
 * 2. *Arm* the fence, which tells it the VIPs and interfaces to cover (guard.ts).
 * 3. Compare the kernel's addresses with the desired VIPs (plan.ts).
 * 4. Withdraw, claim and refresh addresses accordingly (held-vips.ts).
 *
 * For example, if an operator deletes the VIP on the holder n1, the kernel's notification starts a
 * pass, which adds the VIP again.
 *
 * This thread also renews the lease, so no *turn* of the event loop may take long. With many VIPs,
 * a pass is therefore queued for a turn of its own. Service VIPs can be too many even for that.
 * Their fence can be *amended* address by address, so a pass *visits* only some of them, and leaves
 * the others to the following turns.
 */
import type { Millis, Timer } from '../base/clock.ts';
import { queueAfterRest } from '../base/slices.ts';
import { MANY_VIPS } from '../base/thresholds.ts';
import { BATCH_SIZE } from './announcing.ts';
import { Guard } from './guard.ts';
import { HeldVips, type HeldVipsDeps } from './held-vips.ts';
import type { HoldState } from './hold.ts';
import { areConfiguredHere, linkProblem } from './interface-choice.ts';
import { memberOf, plan, type Step, UNWANTED, vipsOf } from './plan.ts';
import type { Link, VipPlacement } from './ports.ts';

/**
 * The interval of passes while all desired VIPs are held. These refresh the addresses' lifetimes.
 */
const PASS_EVERY_MS: Millis = 1000;
/** The interval of passes while a desired VIP is not held. */
const RETRY_EVERY_MS: Millis = 100;
/**
 * If another program removes the fence twice within this time, the agent waits this long before it
 * restores the fence, so that the VIPs do not flap as fast as the two programs can run.
 */
const FENCE_RETRY_MS: Millis = 1000;
/**
 * How long a host that holds no VIP puts off a pass. When this host has just released the VIPs, the
 * next leader needs its vote at once, and a pass would delay that vote. The pass can wait, because
 * it would only update a closed fence.
 */
const CLEANUP_AFTER_MS: Millis = 100;
/**
 * Without eBPF, a held VIP is released while clients can reach it through an interface that has no
 * fence yet. One pass releases at most this many such VIPs.
 */
const EXPOSED_PER_PASS = 8 * BATCH_SIZE;
/**
 * After a change on the host, all Service VIPs must be visited. One turn visits this many, so that
 * the lease is renewed in between.
 */
const VISITS_PER_TURN = 8 * BATCH_SIZE;

const FENCE_GONE = 'another process removed the fence, and no VIP is held without one';
const EXPOSED = 'waiting for the fence on another interface';

export interface VipControllerDeps extends HeldVipsDeps {
  /**
   * Replaces {@link PASS_EVERY_MS}. Service VIPs set it to infinity: they are entries in an eBPF
   * map, which neither expire nor get deleted by other programs.
   */
  readonly passEveryMs?: Millis;
  /**
   * Whether a held VIP that is no longer desired may stay for a few more turns, behind the fence.
   * If many such VIPs leave at once, they are withdrawn in batches. If absent, none may stay.
   */
  readonly mayLeaveLater?: (address: string) => boolean;
}

/**
 * Invariants:
 * - The fence is armed for every held VIP, including those that wait to be withdrawn.
 * - Whatever is put off to a later turn runs through {@link pass}, which checks the deadline first.
 */
export class VipReconciler {
  readonly held: HeldVips;
  readonly guard: Guard;
  /**
   * When the next periodic pass is due. There is no timer for it: the first renewal from then on
   * starts the pass. Each pass sets it, and {@link releaseAll} makes a pass due at once.
   */
  nextPassAt: Millis = Number.NEGATIVE_INFINITY;
  /**
   * Whether VIPs that are no longer desired still wait for their batch. Set by a pass or by
   * {@link deferChange}. Cleared by the pass that withdraws the last of them, or by a full release.
   */
  isWithdrawing = false;
  readonly #deps: VipControllerDeps;
  readonly #hold: HoldState;
  /** From this time on, the next pass also renews the addresses' lifetimes, and sets a new time. */
  #refreshAt: Millis = Number.NEGATIVE_INFINITY;
  /** When the fence was last found missing while VIPs were held. */
  #fenceLostAt: Millis = Number.NEGATIVE_INFINITY;
  /**
   * Until this time, a pass claims nothing. Set when the fence is lost twice in quick succession.
   */
  #fenceRetryAt: Millis = Number.NEGATIVE_INFINITY;
  /** The pass that {@link cleanUpLater} has put off. Null again once it fires. */
  #cleanupTimer: Timer | null = null;
  /** A full pass that waits for its own turn. Cleared when it runs, and by {@link releaseAll}. */
  #queuedPass: Timer | null = null;
  /**
   * The queued visit of the next addresses from `#unvisited`. Cleared when it runs, and by {@link
   * releaseAll}.
   */
  #queuedVisit: Timer | null = null;
  /**
   * The addresses that still need a visit. An address is added when its desired state or the host
   * changes, and removed by a visit, unless its claim has to wait for the next batch.
   */
  readonly #unvisited = new Set<string>();
  /** The VIPs that are no longer desired, but that the fence still covers. Kept by `#toFence`. */
  #outgoing: readonly VipPlacement[] = [];

  constructor(deps: VipControllerDeps, hold: HoldState) {
    this.#deps = deps;
    this.#hold = hold;
    this.held = new HeldVips(deps, hold, () => this.pass());
    this.guard = new Guard(deps.fence, deps.log, (address) => this.held.byAddress.has(address));
  }

  /** Reacts to a change of addresses or links. */
  wake(): void {
    const now = this.#deps.clock.now();
    if (this.#isLarge() && this.#hold.isSafe()) {
      // While VIPs are being claimed in batches, the kernel reports a change of addresses after
      // each batch. Running a pass for each report would take longer than the claims themselves, so
      // a single pass is made due a little later.
      if (!this.held.isClaiming()) this.#queuePass();
      else this.nextPassAt = Math.min(this.nextPassAt, now + RETRY_EVERY_MS);
    } else if (this.#hold.forbidden(now) === null || this.held.size > 0) this.pass();
    else this.cleanUpLater();
  }

  /** Runs a pass now, or in its own turn if there are many VIPs. */
  passSoon(): void {
    if (this.#isLarge()) this.#queuePass();
    else this.pass();
  }

  /** Schedules a pass that is not urgent. See {@link CLEANUP_AFTER_MS}. */
  cleanUpLater(): void {
    this.#cleanupTimer ??= this.#deps.clock.after(CLEANUP_AFTER_MS, () => {
      this.#cleanupTimer = null;
      this.passSoon();
    });
  }

  cancelCleanup(): void {
    this.#cleanupTimer?.cancel();
  }

  /**
   * Tries to put off the pass for a change of many VIPs: renews the fence now, and queues the pass
   * for its own turn. Returns false if the caller must run the pass at once, because few VIPs are
   * held, the lease or the fence is gone, or a VIP has to leave immediately.
   */
  deferChange(): boolean {
    const { mayLeaveLater } = this.#deps;
    if (mayLeaveLater === undefined || !this.held.areMany() || !this.#hold.isSafe()) return false;
    const leaving = this.#leaving();
    if (!leaving.every(({ address }) => mayLeaveLater(address))) return false;
    this.isWithdrawing = leaving.length > 0;
    this.held.cancelClaims();
    this.#hold.openFence();
    this.held.scheduleRelease();
    this.#queuePass();
    return true;
  }

  /**
   * Runs a pass.
   *
   * @param scope the addresses to visit, for a fence that can be amended. By default all addresses
   *   are visited, over several turns. With any other fence, a pass always covers all VIPs.
   */
  pass(scope?: ReadonlySet<string>): void {
    const { clock, table, fence } = this.#deps;
    for (const address of scope ?? []) this.#unvisited.add(address);
    const forbidden = this.#hold.forbidden(clock.now());
    if (forbidden !== null) {
      this.releaseAll(forbidden);
      this.guard.arm(this.#toFence(), table.links());
      return;
    }
    if (this.held.size > 0 && !fence.intact()) {
      const hadMany = this.held.areMany();
      this.#releaseUnfenced();
      // Releasing many VIPs has used up this turn, so a later turn claims them again.
      if (hadMany) {
        this.#queuePass();
        return;
      }
    }
    const links = table.links();
    let error: string | null;
    if (clock.now() < this.#fenceRetryAt) error = FENCE_GONE;
    else if (fence.amend !== undefined) error = this.#visit(scope ?? this.#beginSweep(), links);
    else {
      error = this.#armFence(links);
      if (error === null) this.#reconcile(links);
    }
    if (error === null) return;
    this.releaseAll(error);
    this.nextPassAt = clock.now() + RETRY_EVERY_MS;
  }

  /** Closes the fence, removes all VIPs and cancels queued passes. Throws if a VIP remains. */
  releaseAll(reason: string): void {
    this.#queuedPass?.cancel();
    this.#queuedPass = null;
    this.#queuedVisit?.cancel();
    this.#queuedVisit = null;
    this.isWithdrawing = false;
    this.nextPassAt = Number.NEGATIVE_INFINITY;
    this.held.releaseAll(reason);
  }

  #isLarge(): boolean {
    return this.held.areMany() || this.#hold.desired.vips.length > MANY_VIPS;
  }

  #queuePass(): void {
    this.#queuedPass ??= queueAfterRest(this.#deps.clock, () => {
      this.#queuedPass = null;
      this.pass();
    });
  }

  /** Marks all VIPs for a visit, and returns those that this turn visits. */
  #beginSweep(): ReadonlySet<string> {
    const { vips, awaited = [] } = this.#hold.desired;
    for (const { address } of [...vips, ...awaited]) this.#unvisited.add(address);
    return this.#nextToVisit();
  }

  #nextToVisit(): ReadonlySet<string> {
    return new Set([...this.#unvisited].slice(0, VISITS_PER_TURN));
  }

  /**
   * Does the work of a pass for these addresses only, and queues another visit if any address is
   * still unvisited. Returns the error if the fence could not be amended, and else null.
   */
  #visit(scope: ReadonlySet<string>, links: readonly Link[]): string | null {
    const { clock, table } = this.#deps;
    const { vips, awaited = [] } = this.#hold.desired;
    const inScope = ({ address }: VipPlacement): boolean => scope.has(address);
    const all = [...vips, ...awaited];
    const added = all.filter(inScope).map(({ address }) => address);
    const removed = [...scope.difference(new Set(added))];
    this.held.withdraw(removed, UNWANTED);
    for (const address of removed) this.held.reports.forget(address);
    const error = this.guard.amend({ added, removed }, all, links);
    if (error !== null) return error;
    const held = added.flatMap((address) => this.held.byAddress.get(address)?.vip ?? []);
    const ours = table.ours().filter(inScope);
    const steps = plan({ vips: vips.filter(inScope), links, ours, held });
    const claims = vipsOf(steps, 'claim', 'restore');
    for (const address of scope) this.#unvisited.delete(address);
    for (const { address } of claims.slice(BATCH_SIZE)) this.#unvisited.add(address);
    this.#execute(steps, claims.slice(0, BATCH_SIZE), links);
    if (this.#unvisited.size === 0) return null;
    this.#queuedVisit ??= queueAfterRest(clock, () => {
      this.#queuedVisit = null;
      this.pass(this.#nextToVisit());
    });
    return null;
  }

  /** Releases all VIPs because another program has removed the fence. A pass then restores both. */
  #releaseUnfenced(): void {
    const { clock, fence, log } = this.#deps;
    const now = clock.now();
    this.held.counters.fenceLosses++;
    if (now - this.#fenceLostAt < FENCE_RETRY_MS) this.#fenceRetryAt = now + FENCE_RETRY_MS;
    this.#fenceLostAt = now;
    const [held] = this.held.byAddress.values();
    const [term, leaseLeftMs] = [held?.epoch ?? null, this.#hold.leftMs(now)];
    log.error('vip.fence-missing', { fence: fence.kind, term, leaseLeftMs, reason: FENCE_GONE });
    this.releaseAll(FENCE_GONE);
  }

  #reconcile(links: readonly Link[]): void {
    const { table, mayLeaveLater } = this.#deps;
    const held = this.held.byAddress;
    const steps = plan({
      vips: this.#hold.desired.vips,
      links,
      ours: table.ours(),
      held: this.held.placements(),
      mayLeaveLater: (address) => held.has(address) && mayLeaveLater?.(address) === true,
    });
    this.isWithdrawing = steps.some(({ kind }) => kind === 'withdraw-later');
    if (this.isWithdrawing) this.#queuePass();
    this.#execute(steps, vipsOf(steps, 'claim', 'restore'), links);
    const leaving = steps.filter((step) => step.kind === 'withdraw');
    // The fence still covers the withdrawn addresses. That does no harm for a moment, so if this
    // turn has already withdrawn many, the fence is updated later.
    if (leaving.length > BATCH_SIZE) this.cleanUpLater();
    else if (leaving.length > 0) this.guard.arm(this.#toFence(), links);
  }

  #execute(steps: readonly Step[], claims: readonly VipPlacement[], links: readonly Link[]): void {
    const { clock, passEveryMs = PASS_EVERY_MS } = this.#deps;
    const now = clock.now();
    const leaving = steps.filter((step) => step.kind === 'withdraw');
    for (const [reason, group] of Map.groupBy(leaving, (step) => step.reason)) {
      const addresses = group.map(({ address }) => address);
      this.held.withdraw(addresses, reason);
    }
    this.held.claimInBatches(this.guard.claimable(claims, links), links);
    this.#keep(vipsOf(steps, 'keep'), links);
    for (const step of steps) {
      if (step.kind === 'wait') this.held.explain(step.vip.address, step.reason);
    }
    if (now >= this.#refreshAt) this.#refreshAt = now + passEveryMs;
    const complete = this.held.size === this.#hold.desired.vips.length;
    this.nextPassAt = now + (complete ? passEveryMs : RETRY_EVERY_MS);
    this.held.scheduleRelease();
  }

  #keep(vips: readonly VipPlacement[], links: readonly Link[]): void {
    if (this.#deps.clock.now() >= this.#refreshAt) this.held.refresh(vips);
    const { reason } = this.#hold.desired;
    for (const vip of vips) {
      const link = links.find(({ name }) => name === vip.interface);
      if (link === undefined) continue;
      this.held.explain(vip.address, linkProblem(vip.interface, links) ?? reason);
      this.held.announcer.see(vip, link);
    }
  }

  /**
   * Arms the fence, and returns the error or null. A follower keeps its fence armed, so a new
   * leader usually finds nothing to do here, and its claim is not delayed.
   */
  #armFence(links: readonly Link[]): string | null {
    const vips = this.#toFence();
    if (this.held.size === 0 && this.guard.isReady(vips, links)) return null;
    // In a migration, a tool such as keepalived has already put the VIPs on this host. A closed
    // fence would interrupt their clients, so the fence starts open (R7 in docs/design/lease.md).
    if (this.held.size === 0 && areConfiguredHere(vips, links)) this.#hold.openFence();
    // A held VIP may have become reachable through an interface that the fence cannot cover at
    // once. If the agent hung now, nothing would block the VIP there, so release it. Waiting for
    // `nft` instead would leave the VIP unfenced for longer, and could outlast the lease.
    const exposed = this.guard.exposed(vips, links);
    if (exposed.length > 0) this.held.withdraw(exposed.slice(0, EXPOSED_PER_PASS), EXPOSED);
    if (exposed.length > EXPOSED_PER_PASS) this.#queuePass();
    return this.guard.arm(vips, links);
  }

  /**
   * The VIPs that the fence must cover: those that are desired or awaited, and those that are no
   * longer desired but still held.
   */
  #toFence(): readonly VipPlacement[] {
    const { vips, awaited = [] } = this.#hold.desired;
    const [leaving, isDesired] = [this.#leaving(), memberOf(vips)];
    // While VIPs are withdrawn in batches, the fence goes on covering all of them, even those that
    // are already withdrawn. It then has to change only once, after the last batch, instead of
    // after each batch.
    const keeps = this.isWithdrawing && leaving.every(memberOf(this.#outgoing));
    this.#outgoing = keeps ? this.#outgoing.filter((vip) => !isDesired(vip)) : leaving;
    // Sorted, because nftables would rebuild its fence whenever an awaited VIP became desired.
    return [...vips, ...awaited, ...this.#outgoing].sort((a, b) =>
      a.address < b.address ? -1 : 1,
    );
  }

  #leaving(): readonly VipPlacement[] {
    const isDesired = memberOf(this.#hold.desired.vips);
    return this.held.placements().filter((vip) => !isDesired(vip));
  }
}
