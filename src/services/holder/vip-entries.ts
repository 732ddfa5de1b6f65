/** The Service VIPs that have a state on this host, by address and by state. */
import type { Millis } from '../../base/clock.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import type { Tenure } from '../../vip/responder.ts';
import { isRefused, transition, type VipEvent, type VipState } from './vip-state.ts';

/** A host that cannot forward gives the leader this long to revoke a VIP that another serves. */
const DEFER_MS: Millis = 5_000;

export class Entry {
  readonly address: string;
  allocation: Allocation;
  /** Changed only by {@link VipEntries.apply}. */
  state: VipState | null = null;
  /** As the responder knows it. */
  tenure: Tenure = 'exclusive';
  /** No other member can hold it (`sole-vips.ts`). */
  isSole = false;
  /** The controller has claimed it since it entered the phase `held`. */
  wasClaimed = false;
  /** Null until it is placed. */
  vip: VipPlacement | null = null;
  /** A routed VIP is not probed: a router with proxy ARP would answer for it. */
  isRouted = false;
  /** False while its probe waits for the link's budget. */
  isProbed = false;
  /** Why it was last refused. */
  reason = '';
  blockedUntil: Millis = 0;
  adoptedAt: Millis = Number.NEGATIVE_INFINITY;
  /** Set once another member has answered the probe, and in an ECMP pool. */
  deferUntil: Millis | null = null;
  /** The last claim by another host that was defended against. */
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

  in(...names: readonly Name[]): Entry[] {
    // Called several times for each heartbeat, when these sets are usually empty.
    const found: Entry[] = [];
    for (const name of names) {
      const entries = this.#byName.get(name);
      if (entries?.size) found.push(...entries);
    }
    return found;
  }

  /** Returns the new state. */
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

/** Whether this host wants the VIP and may still get it. */
export function isWaiting(entry: Entry): boolean {
  return isWanted(entry) && !isHeld(entry) && !isRefused(entry.state);
}
