/**
 * The nftables fence: frames to or from a VIP pass only while a set contains an element with a
 * timeout. The agent renews the element by sending a datagram to a loopback address. It does not
 * use transactions for that, because `iptables-save` and `nft list` start again after each one, and
 * would never finish on a large ruleset.
 *
 * The agent waits for nft only while it starts or stops. At all other times, the tables are
 * installed, changed, repaired and removed in the background. If a VIP is on this host and has no
 * fence until such a change is complete, the change is *urgent*: it starts at once, at high
 * priority. The holder avoids that situation by releasing its own addresses first.
 *
 * The timeout counts from the datagram's arrival. So if the agent is paused between reading the
 * clock and sending, the fence stays open longer by that pause.
 *
 * This fence may run alone, or beside the eBPF fence, which the comments call "the other fence".
 */

import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import { sameMembers } from '../../base/sets.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import { removeFromLinks } from '../bpf/attachment.ts';
import type { Gap } from '../fence/guard-gap.ts';
import type { HostFence, Relayed } from '../fence/host-fence.ts';
import { Errno, unless } from '../libc.ts';
import { hasAnyAddress, listAddresses, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { FENCE_FILTER } from '../netlink/traffic-control.ts';
import { WeakHostRule } from './arp-rule.ts';
import { BackgroundUpdates, type Update } from './background-updates.ts';
import { nftFenceGaps } from './fence-gaps.ts';
import {
  keyOf,
  type Layout,
  layoutOf,
  linksKey,
  placeKeys,
  relaysMore,
  sameRules,
} from './fence-layout.ts';
import { FenceRenewals } from './fence-renewals.ts';
import { linksOf, SET } from './fence-rules.ts';
import { FenceTables } from './fence-tables.ts';
import { setIsEmpty } from './nft.ts';

/**
 * The datagram that closes the fence may be queued instead of taking effect at once. If the fence
 * is still open after this many datagrams, a transaction closes it.
 */
const SHUT_ATTEMPTS = 3;

/** Tables that are being created or repaired in the background, and may still lack their rules. */
interface Build {
  /**
   * Why the tables are built: for the first time, after damage, or after {@link NftFence.suspend}.
   */
  readonly kind: 'first' | 'repair' | 'resumed';
  isUrgent: boolean;
}

export class NftFence implements HostFence {
  readonly kind = 'nft';
  /** Called if nft refuses a change in the background. */
  onFailure = (_error: unknown): void => undefined;
  readonly #updates = new BackgroundUpdates();
  readonly #renewals = new FenceRenewals();
  readonly #route = new NetlinkSocket(NETLINK_ROUTE);
  readonly #tables: FenceTables;
  readonly #weakHost: WeakHostRule | null;
  readonly #beside: boolean;
  /**
   * What the tables hold once the updates have ended; null before the first call of {@link arm}.
   */
  #armed: Layout | null = null;
  /**
   * For each VIP, one key for each interface on which it is fenced (see {@link keyOf}). These keys
   * are passed to {@link BackgroundUpdates} in place of plain addresses, so that it tracks each
   * interface separately.
   */
  #placeKeys: ReadonlyMap<string, readonly string[]> = new Map();
  #mayWait = (): boolean => true;
  #mayBlock = true;
  /**
   * Whether there is no more need to remove eBPF fences that an earlier agent may have left.
   * `#takeOver` removes them.
   */
  #swept: boolean;
  #relayed: Relayed = { vips: new Set(), macs: new Set() };
  #build: Build | null = null;
  /**
   * The error of the last change to the tables, or null once a change has succeeded. While it is
   * set, a VIP may be without its rules.
   */
  #failure: { readonly error: unknown } | null = null;
  /** The time until which the fence is open; null while it is closed. */
  #deadline: Millis | null = null;
  #isSuspended = false;

  /**
   * @param beside whether the agent also uses the eBPF fence. That fence then does the setup that a
   *   host needs only once, such as installing the ARP rule (arp-rule.ts).
   */
  constructor({ beside = false }: { readonly beside?: boolean } = {}) {
    this.#weakHost = beside ? null : new WeakHostRule();
    this.#swept = beside;
    this.#beside = beside;
    this.#tables = new FenceTables(beside, () => {
      if (this.#deadline !== null) this.open(this.#deadline);
    });
  }

  get renewalSocket(): number {
    return this.#renewals.socket;
  }

  /**
   * Sets the traffic of the `relay` data path that may pass without a lease. It takes effect at the
   * next call of {@link arm}.
   */
  admit(relayed: Relayed): void {
    this.#relayed = relayed;
  }

  allowBlocking(isAllowed: boolean): void {
    this.#mayBlock = isAllowed;
    this.#weakHost?.allowBlocking(isAllowed);
  }

  /**
   * Makes the tables guard these VIPs. Returns whether this call has begun to create or repair the
   * tables. New tables block the VIPs until the fence is opened again.
   *
   * If an earlier change has failed in the background, each call starts another attempt and throws,
   * until an attempt has succeeded.
   *
   * @param mayWait returns whether the VIPs can safely do without this fence for a moment
   */
  arm(
    vips: readonly VipPlacement[],
    elsewhere: readonly VipPlacement[] = [],
    mayWait = (): boolean => !hasAnyAddress(this.#route, vips),
  ): boolean {
    const indexOf = this.#linkIndexes();
    const layout = layoutOf([...vips, ...elsewhere], indexOf, this.#relayed);
    const before = this.#armed;
    const isNew = before === null || !sameRules(before, layout);
    const isExposed = isNew && !this.#beside && this.#isExposed(vips, elsewhere);
    const isChanged = isNew || !sameMembers(before.relayed.macs, layout.relayed.macs);
    const builds = layout.places.length > 0 && (!this.#guards || this.#isBroken());
    if (builds) this.#beginBuild();
    if (isNew) this.#placeKeys = placeKeys(layout.places, indexOf);
    this.#armed = layout;
    this.#mayWait = mayWait;
    if (!this.#guards) {
      if (before?.places.length !== 0 || (this.hasFailed() && this.#updates.isIdle)) this.#remove();
    } else if (this.#mayBlock && (isExposed || this.#build !== null)) this.#install(layout);
    else {
      // The new rules let traffic for more VIPs of the `relay` data path pass. Abort any update
      // that still has the old rules. Otherwise it could commit after the relay has passed its
      // self-test and started to carry clients, and would block their traffic.
      if (before !== null && relaysMore(layout, before)) this.#updates.abortRunning();
      this.#request(layout, builds || isChanged, isExposed);
    }
    this.#weakHost?.set(vips, mayWait);
    if (this.#failure !== null) throw this.#failure.error;
    return builds;
  }

  /** Whether the latest call of {@link arm} named any VIP. */
  get #guards(): boolean {
    return this.#armed !== null && this.#armed.places.length > 0;
  }

  #isBroken(): boolean {
    return this.#build === null && !this.intact();
  }

  /**
   * Whether a VIP is on this host while the fence has no rules for it, either at all or on one of
   * the further interfaces in `elsewhere`.
   */
  #isExposed(vips: readonly VipPlacement[], elsewhere: readonly VipPlacement[]): boolean {
    const here = new Set(listAddresses(this.#route).map(({ address }) => address));
    if (vips.some(({ address }) => here.has(address) && !this.#placeKeys.has(address))) return true;
    return this.uncovered(elsewhere.filter(({ address }) => here.has(address))).length > 0;
  }

  uncovered(elsewhere: readonly VipPlacement[]): readonly VipPlacement[] {
    if (elsewhere.length === 0) return [];
    const indexOf = this.#linkIndexes();
    return elsewhere.filter((place) => !this.#updates.covers(keyOf(place, indexOf)));
  }

  #linkIndexes(): ReadonlyMap<string, number> {
    return new Map(listLinks(this.#route).map(({ name, index }) => [name, index]));
  }

  lags(address: string): boolean {
    const keys = this.#placeKeys.get(address);
    // The tables are being rebuilt after suspend(). The eBPF fence has guarded the VIP alone since
    // then and still does, so the VIP can be claimed without waiting for the tables.
    if (keys !== undefined && this.#build?.kind === 'resumed') return false;
    if ((keys ?? [address]).some((key) => this.#updates.lags(key))) return true;
    return this.#weakHost?.lags(address) === true;
  }

  lacks(address: string): boolean {
    if (this.#build !== null) return true;
    return !(this.#placeKeys.get(address) ?? [address]).every((key) => this.#updates.covers(key));
  }

  #beginBuild(): void {
    this.#renewals.setPriority();
    const kind = this.#guards ? 'repair' : 'first';
    this.#build = { kind: this.#isSuspended ? 'resumed' : kind, isUrgent: false };
    this.#updates.reset(null);
  }

  #install(layout: Layout): void {
    this.#mayBlock = false;
    this.#updates.reset(null);
    try {
      this.#tables.installSync(layout);
    } catch (error) {
      this.#build = null;
      this.#failure = { error };
      throw error;
    }
    this.#succeeded();
    this.#updates.reset(this.#updateTo(layout));
  }

  #request(layout: Layout, isChanged: boolean, isExposed: boolean): void {
    const build = this.#build;
    const isOverdue = build?.isUrgent === false && build.kind !== 'resumed' && !this.#mayWait();
    if (isExposed || isOverdue) {
      if (build !== null) build.isUrgent = true;
      const urgent = (signal: AbortSignal): Promise<void> =>
        this.#tables.writeUrgently(layout, signal);
      this.#updates.request({ ...this.#updateTo(layout), urgent });
    } else if (isChanged) this.#updates.request(this.#updateTo(layout));
  }

  #updateTo(layout: Layout): Update {
    const builds = this.#build !== null;
    return {
      run: (signal) => this.#tables[builds ? 'build' : 'update'](layout, signal),
      addresses: new Set([...this.#placeKeys.values()].flat()),
      onSuccess: () => {
        this.#succeeded();
        if (!this.#repairIfBroken(layout)) this.#replaceSavedCopy();
      },
      onFailure: (error) => {
        if (builds || !this.#repairIfBroken(layout)) this.#failed(error);
      },
    };
  }

  /**
   * Begins a repair if another program has removed or flushed a table during an update, and returns
   * whether it began one. The repair must begin here, because nothing would call {@link arm} again
   * for that damage.
   */
  #repairIfBroken(layout: Layout): boolean {
    this.#verifyTables(layout);
    if (this.#tables.areIntact()) return false;
    this.#beginBuild();
    this.#request(layout, true, false);
    return true;
  }

  #remove(): void {
    this.#build = null;
    const removal = this.#removal((error) => this.#failed(error));
    if (this.#mayBlock) {
      this.#tables.removeSync();
      this.#succeeded();
    }
    this.#updates.reset(removal);
    if (!this.#mayBlock) this.#updates.request({ ...removal, onSuccess: () => this.#succeeded() });
  }

  #removal(onFailure: Update['onFailure']): Update {
    return { run: (signal) => this.#tables.remove(signal), addresses: new Set(), onFailure };
  }

  #succeeded(): void {
    this.#build = null;
    this.#failure = null;
    this.#isSuspended = false;
    if (!this.#swept) this.#takeOver();
  }

  #failed(error: unknown): void {
    this.#build = null;
    this.#failure = { error };
    this.onFailure(error);
  }

  hasFailed(): boolean {
    return this.#failure !== null;
  }

  get isBuilding(): boolean {
    return this.#build !== null;
  }

  /** Whether {@link suspend} has been called, and the tables have not been rebuilt since. */
  get isSuspended(): boolean {
    return this.#isSuspended;
  }

  get ingressOnly(): boolean {
    return this.#tables.ingressOnly;
  }

  problem(): null {
    return null;
  }

  gaps(): readonly Gap[] {
    const isExpected = this.#guards && this.#build?.kind !== 'first';
    const own = nftFenceGaps({
      failure: this.#failure,
      isMissing: isExpected && !this.intact(),
      isFlushable: isExpected && !this.#beside && !this.#tables.hasTableOwner,
    });
    return [...own, ...(this.#weakHost?.gaps() ?? [])];
  }

  /** Whether renewal datagrams can be sent. A host firewall may block them. */
  maySend(): boolean {
    try {
      this.#renewals.shut();
      return true;
    } catch (error) {
      if (error instanceof OperatingError) return false;
      throw error;
    }
  }

  /**
   * Whether the kernel's set holds the lease's element, which means that a renewal has arrived and
   * has not yet expired.
   */
  isOpen(): boolean {
    return !setIsEmpty('netdev', SET);
  }

  installed(): readonly string[] {
    return this.#armed !== null && this.intact() ? [this.kind] : [];
  }

  /** The number of dropped frames is unknown, because this fence's rules have no counters. */
  drops(): null {
    return null;
  }

  /**
   * Lets the VIPs' frames pass until `deadline`. Returns false if too little time was left for
   * that.
   */
  open(deadline: Millis): boolean {
    this.#deadline = deadline;
    return this.#renewals.open(deadline);
  }

  shut(): void {
    this.#deadline = null;
    if (this.#beside) {
      // The eBPF fence is already closed and blocks the VIPs, so there is no need to check that
      // this datagram has closed the nftables fence too.
      this.#renewals.shut();
      return;
    }
    if (!this.#tables.anyExists()) return;
    for (let attempt = 0; attempt < SHUT_ATTEMPTS; attempt++) {
      this.#renewals.shut();
      if (!this.#tables.anyOpen()) return;
    }
    this.#tables.closeSync();
  }

  verify(): void {
    this.#weakHost?.verify();
    // An update in progress runs the same check when it ends.
    if (!this.#updates.isIdle) return;
    if (this.#armed !== null && this.#guards) this.#verifyTables(this.#armed);
    this.#replaceSavedCopy();
  }

  hasSavedCopy(): boolean {
    if (this.#guards) return this.#tables.isSavedCopy();
    // Before the first call of arm(), an existing table is not taken for a saved copy. The previous
    // agent has left it, and it must stay to go on fencing that agent's VIPs.
    return (this.#armed !== null || this.#isSuspended) && this.#tables.anyExists();
  }

  /**
   * A firewall reload may load a copy of our table that was saved earlier, with the VIPs and
   * members of that time. This method updates or removes the copy. It does not treat the copy as
   * damage, because that would start a repair, during which this host can lose its VIPs. Until the
   * copy is updated, the VIPs are guarded by the eBPF fence or by our second table, which a reload
   * cannot touch (table-owner.ts).
   */
  #replaceSavedCopy(): void {
    if (!this.hasSavedCopy()) return;
    if (this.#armed === null || !this.#guards) {
      this.#updates.request(this.#removal(() => undefined));
      return;
    }
    // A copy that was saved on a holder includes the lease's element, so loading it opens the
    // fence. If the fence should be closed, close it again. maySend() is called for its side
    // effect, which is to send the closing datagram.
    if (this.#deadline === null) this.maySend();
    if (this.intact()) this.#request(this.#armed, true, false);
  }

  /**
   * Checks the tables for missing rules. Older kernels delete an interface's chains along with the
   * interface. That does not count as damage, because the other interfaces are still fenced.
   */
  #verifyTables({ places, links }: Layout): void {
    this.#tables.verify(() => linksKey(linksOf(places), this.#linkIndexes()) !== links);
  }

  intact(): boolean {
    if (this.#armed === null) return true;
    return this.#failure === null && this.#build === null && this.#tables.areIntact();
  }

  /**
   * Stops using this fence, so that only the eBPF fence guards the VIPs. The table is removed
   * urgently, because it gets no more renewals and would soon block the VIPs.
   */
  suspend(): void {
    const isHolder = this.#deadline !== null;
    const removal = this.#removal((error) => {
      // The table could not be removed, and will block the VIPs. On a holder, the agent must
      // therefore exit, so that another member gets them.
      if (isHolder) throw error;
    });
    this.#forget();
    this.#isSuspended = true;
    this.#updates.reset(null);
    this.#updates.request({ ...removal, urgent: (signal) => this.#tables.removeUrgently(signal) });
  }

  disarm(): void {
    // If a table was being built in the background, the aborted nft may still create it. In that
    // case, queue a removal to run afterwards.
    this.#updates.reset(this.#build === null ? null : this.#removal(() => undefined));
    this.#forget();
    this.allowBlocking(true);
    this.#tables.removeSync();
    this.#weakHost?.set([]);
  }

  #forget(): void {
    this.#armed = null;
    this.#placeKeys = new Map();
    this.#build = null;
    this.#failure = null;
    this.#deadline = null;
    this.#isSuspended = false;
  }

  /**
   * Removes the eBPF fences that an earlier agent has left. Nothing renews them now, so they would
   * block the VIPs permanently.
   */
  #takeOver(): void {
    // If this agent lacks the privilege to list eBPF fences, an earlier agent with the same
    // privileges cannot have installed any.
    unless([Errno.EPERM], () => removeFromLinks(this.#route, FENCE_FILTER));
    this.#swept = true;
  }
}
