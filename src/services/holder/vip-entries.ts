/**
 * This host's record of each Service VIP that it holds, wants to hold, or has refused. vip-state.ts
 * explains the states, and granted-vips.ts changes the records.
 *
 * To *claim* a VIP is to start answering ARP or NDP for it. The *responder* is the eBPF program
 * that answers, and the *controller* (vip/controller.ts) writes the VIPs into it and announces
 * them.
 *
 * A VIP's state has two parts. The *phase* says how far the claim has come, and ends in `held`. The
 * *basis* says why this host wants the VIP, such as `granted`, or `adopted` if the host took the
 * VIP without an assignment. A VIP is *sole* if no other member can hold it.
 */
import type { Millis } from '../../base/clock.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { HoldMode } from '../../vip/responder.ts';
import { isRefused, transition, type VipEvent, type VipState } from './vip-state.ts';

/**
 * Suppose that n1 has rebooted and is still assigned a VIP, which n2 took over meanwhile. n1's
 * kube-proxy is not ready, so a claim by n1 would take the VIP from a working host. n1 therefore
 * waits up to this long, in which the leader can assign the VIP to another member.
 */
const DEFER_MS: Millis = 5_000;

/**
 * The record of one VIP. GrantedVips sets the fields, except where a comment names another class.
 *
 * Invariants:
 *
 * - The responder answers for the VIP only in the phase `held`.
 * - `holdMode` is `exclusive`, so that the VIP ends with the grant, unless this host wants the VIP
 *   and its pool is a `keep` pool. `holdMode` is `adopted` only while the basis is `adopted`.
 * - The responder treats the VIP as sole only while `isSole` and `wasClaimed` are both set.
 */
export class Entry {
  readonly address: string;
  /** The VIP's pool and Services. Replaced from each new cluster state. */
  allocation: Allocation;
  /**
   * The VIP's phase and basis. Null until this host first wants the VIP, and again once the VIP no
   * longer concerns this host. Only {@link VipEntries.apply} changes it.
   */
  state: VipState | null = null;
  /** Whether the VIP may outlast a grant, as the responder has been told. Set by HoldModes. */
  holdMode: HoldMode = 'exclusive';
  /** Whether no other member can hold the VIP. Recomputed from each new cluster state. */
  isSole = false;
  /**
   * Set when the controller has claimed the VIP, and cleared when the VIP leaves the phase `held`.
   * Unlike the controller's own record, this stays set if the agent stalls beyond its deadline.
   */
  wasClaimed = false;
  /** The VIP and its interface. Null until an interface is chosen, and again if none is usable. */
  vip: VipPlacement | null = null;
  /**
   * Whether clients reach the VIP only by a route; set with `vip`. Such a VIP is not probed by ARP
   * or NDP, because a router with proxy ARP would answer, and look like another user of the
   * address.
   */
  isRouted = false;
  /**
   * Whether the probe before the claim has been sent, or is not needed. Cleared when the interface
   * is chosen, and stays false while the link's ARP rate limit delays the probe.
   */
  isProbed = false;
  /** Why this host last refused the VIP, for `status`. Meaningful only while the VIP is refused. */
  reason = '';
  /**
   * After an address conflict or a kernel error, this host goes on refusing the VIP until this
   * time, even if a probe finds the address free.
   */
  blockedUntil: Millis = 0;
  /** When this host last decided to take the VIP without a grant. Never cleared. */
  adoptedAt: Millis = Number.NEGATIVE_INFINITY;
  /**
   * Until this time, the VIP is claimed only if this host can forward its traffic; see `DEFER_MS`.
   * Set once, when another member answers for the VIP, or at once in an ECMP pool, where other
   * members serve the VIP anyway. Never cleared.
   */
  deferUntil: Millis | null = null;
  /**
   * The last claim by a non-member while this host held the VIP. Set by OtherClaims, for the alarm.
   */
  conflict: { readonly mac: string; readonly at: Millis } | null = null;

  constructor(allocation: Allocation) {
    this.address = allocation.address;
    this.allocation = allocation;
  }

  defer(now: Millis): void {
    this.deferUntil ??= now + DEFER_MS;
  }
}

type Name = VipState['phase' | 'basis'];

/**
 * All entries, indexed by address, phase and basis.
 *
 * Invariant: an entry is listed exactly while its state is not null, and then under its current
 * phase and its current basis only.
 */
export class VipEntries {
  readonly #byAddress = new Map<string, Entry>();
  readonly #byName = new Map<Name, Set<Entry>>();

  get size(): number {
    return this.#byAddress.size;
  }

  get(address: string): Entry | undefined {
    return this.#byAddress.get(address);
  }

  all(): Iterable<Entry> {
    return this.#byAddress.values();
  }

  /** The entries that have one of these phases or bases. */
  in(...names: readonly Name[]): Entry[] {
    // This runs several times for each heartbeat, and usually finds nothing, so it avoids copies.
    const found: Entry[] = [];
    for (const name of names) {
      const entries = this.#byName.get(name);
      if (entries?.size) found.push(...entries);
    }
    return found;
  }

  /** Applies an event to the entry's state, updates the indexes, and returns the new state. */
  apply(entry: Entry, event: VipEvent): VipState | null {
    const [before, state] = [entry.state, transition(entry.state, event)];
    entry.state = state;
    for (const part of ['phase', 'basis'] as const) {
      if (before?.[part] === state?.[part]) continue;
      if (before) this.#byName.get(before[part])?.delete(entry);
      if (state)
        this.#byName.set(
          state[part],
          (this.#byName.get(state[part]) ?? new Set<Entry>()).add(entry),
        );
    }
    if (state === null) this.#byAddress.delete(entry.address);
    else this.#byAddress.set(entry.address, entry);
    return state;
  }
}

export function isWanted({ state }: Entry): boolean {
  return state !== null && state.basis !== 'revoked';
}

export function isHeld({ state }: Entry): boolean {
  return state?.phase === 'held';
}

/** Whether this host wants the VIP, and neither holds it yet nor has refused it. */
export function isWaiting(entry: Entry): boolean {
  return isWanted(entry) && !isHeld(entry) && !isRefused(entry.state);
}
