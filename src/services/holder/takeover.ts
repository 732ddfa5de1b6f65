/**
 * Takes over the sole VIPs (rule K8 in docs/design/grants.md) that the previous agent has left in
 * the kernel. The maps of its responder cannot be opened without CAP_SYS_ADMIN. So it goes on
 * serving while a new one is filled, which then replaces it without a gap.
 */
import { type Clock, type Millis, type Timer, within } from '../../base/clock.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import { soleHolders } from '../../cluster/state/sole-vips.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import type { AnnounceLink } from '../../vip/ports.ts';
import type { PoolPlaces } from './pool-places.ts';

const POLL_MS: Millis = 20;
/** How long a state that lacks some of the VIPs may take to catch up with the previous agent's. */
const CATCH_UP_MS: Millis = 1_000;
/** No state arrives if the cluster has no pool any more. */
const NO_STATE_MS: Millis = 30_000;
const PROBE_MS: Millis = 50;
/** For the link's budget to admit all probes. */
const MAX_PROBING_MS: Millis = 2_000;
/** For the claims and the egress table. */
const MAX_STAGING_MS: Millis = 10_000;

export interface TakeoverDeps {
  readonly clock: Clock;
  readonly selfId: NodeId;
  readonly link: AnnounceLink;
  readonly state: () => ClusterState;
  readonly places: () => PoolPlaces;
  /** Starts to claim the VIPs in a responder that is not attached yet. */
  readonly stage: (vips: readonly Allocation[]) => void;
  readonly isStaged: () => boolean;
  /** Replaces the previous responder, or removes it if nothing was staged. */
  readonly finish: () => void;
}

export class Takeover {
  readonly #deps: TakeoverDeps;
  readonly #left: readonly string[];
  #timer: Timer | null = null;
  #isCanceled = false;

  /** @param left the addresses that the previous agent has recorded */
  constructor(deps: TakeoverDeps, left: readonly string[]) {
    this.#deps = deps;
    this.#left = left;
  }

  /** Waits for a state that is no longer being replayed from the log. */
  start(): void {
    const { clock, state } = this.#deps;
    let giveUpAt = clock.now() + NO_STATE_MS;
    let seen = emptyState;
    const hasState = (): boolean => {
      const before = seen;
      seen = state();
      if (seen !== emptyState) giveUpAt = Math.min(giveUpAt, clock.now() + CATCH_UP_MS);
      const isComplete = seen === before && this.#stillSole().length === this.#left.length;
      return isComplete || clock.now() >= giveUpAt;
    };
    this.#when(hasState, () => void this.#claim());
  }

  cancel(): void {
    this.#isCanceled = true;
    this.#timer?.cancel();
  }

  #stillSole(): Allocation[] {
    const state = this.#deps.state();
    const holderOf = soleHolders(state);
    return this.#left
      .flatMap((address) => state.services?.allocations.get(address) ?? [])
      .filter((vip) => holderOf(vip) === this.#deps.selfId);
  }

  async #claim(): Promise<void> {
    const { clock, stage, isStaged, finish } = this.#deps;
    const taken = new Set<string>();
    await within(clock, MAX_PROBING_MS, this.#probe(taken));
    if (this.#isCanceled) return;
    const vips = this.#stillSole().filter(({ address }) => !taken.has(address));
    if (vips.length > 0) stage(vips);
    const giveUpAt = clock.now() + MAX_STAGING_MS;
    this.#when(() => vips.length === 0 || isStaged() || clock.now() >= giveUpAt, finish);
  }

  /** The state may be outdated: another member may have got a pod, and the VIP, in the meantime. */
  async #probe(taken: Set<string>): Promise<void> {
    const { link, state } = this.#deps;
    if (state().members.length < 2) return;
    const places = this.#deps.places();
    const byLink = Map.groupBy(
      this.#stillSole(),
      ({ address, pool }) => places.place(address, pool).interface,
    );
    for (const [name, vips] of byLink) {
      if (name === null) continue;
      const addresses = vips.map(({ address }) => address);
      const answers = await link
        .probe(name, { addresses, waitMs: PROBE_MS, urgency: 'claim' })
        .catch(() => []);
      for (const [address, macs] of answers) {
        if (macs.some((mac) => !places.ownMacs.has(mac))) taken.add(address);
      }
    }
  }

  #when(isDue: () => boolean, act: () => void): void {
    if (this.#isCanceled) return;
    this.#timer = this.#deps.clock.after(POLL_MS, () => (isDue() ? act() : this.#when(isDue, act)));
  }
}
