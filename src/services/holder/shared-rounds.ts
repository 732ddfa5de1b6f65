/**
 * Runs the timer for the VIPs of *shared* pools, which a second cluster on the same link can serve
 * too. Only one of the two clusters answers for such a VIP at a time, and the other *stands by*.
 *
 * In each *round* of 200 ms, shared-claim.ts decides what to do for each VIP, and this file does
 * it. A holder may announce its VIP. A host that stands by checks whether the other cluster still
 * answers, and otherwise *claims* the VIP, that is, starts to answer for it. Without shared VIPs,
 * no timer runs.
 */
import type { Clock, Timer } from '../../base/clock.ts';
import type { SharedRole } from '../../cluster/spec/spec.ts';
import type { Link, Urgency } from '../../vip/ports.ts';
import type { LinkMembers } from './link-members.ts';
import { ROUND_MS, SharedClaim } from './shared-claim.ts';
import { type Entry, isHeld, isWaiting } from './vip-entries.ts';

const VIPS_PER_ROUND = 64;

/** Supplied by granted-vips.ts, which keeps an `Entry` for each VIP that this host wants. */
export interface SharedRoundsDeps {
  readonly clock: Clock;
  readonly membersOn: (link: Link) => LinkMembers;
  readonly linkOf: (entry: Entry) => Link | undefined;
  readonly canForward: (entry: Entry) => boolean;
  /**
   * Handles other hosts' answers and announcements that the kernel has recorded since the last
   * call.
   */
  readonly readClaims: () => void;
  readonly announce: (entry: Entry) => void;
  readonly probe: (entry: Entry, urgency: Urgency) => void;
  /** Adding a VIP to this set makes this host probe the VIP, and then claim it. */
  readonly queue: Set<Entry>;
  /** Starts the work on the VIPs that the round has added to `queue`. */
  readonly onRoundEnd: () => void;
}

export class SharedRounds {
  readonly #deps: SharedRoundsDeps;
  /**
   * The VIPs of shared pools, each with what this host has heard of the other cluster. A round
   * handles only the first 64 and moves them to the end, so that all take turns.
   */
  readonly #claims = new Map<Entry, SharedClaim>();
  #timer: Timer | null = null;

  constructor(deps: SharedRoundsDeps) {
    this.#deps = deps;
  }

  /** The VIP's state between the two clusters; undefined if the VIP's pool is not shared. */
  claimOf(entry: Entry): SharedClaim | undefined {
    return this.#claims.get(entry);
  }

  /** @param role this cluster's role in the VIP's pool; undefined if the pool is not shared */
  setRole(entry: Entry, role: SharedRole | undefined): void {
    const claim = this.#claims.get(entry);
    if (role === undefined) this.delete(entry);
    else if (claim !== undefined) claim.role = role;
    else this.#claims.set(entry, new SharedClaim(role, this.#deps.linkOf(entry)?.mac ?? '00'));
    this.#schedule();
  }

  delete(entry: Entry): void {
    this.#claims.delete(entry);
  }

  /**
   * Whether this host may hold the VIP now, as far as the other cluster is concerned. For a routed
   * VIP, both clusters announce a route and the router chooses. This host then only has to be able
   * to forward the traffic.
   */
  isOwnTurn(entry: Entry): boolean {
    const claim = this.#claims.get(entry);
    if (claim === undefined) return true;
    return entry.isRouted ? this.#deps.canForward(entry) : claim.mayClaim();
  }

  /** The VIPs that this host leaves to another cluster for now. */
  standingBy(): readonly string[] {
    return [...this.#claims]
      .filter(([entry, claim]) => isWaiting(entry) && claim.isServedElsewhere())
      .map(([{ address }]) => address)
      .sort();
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #schedule(): void {
    if (this.#claims.size === 0) return;
    this.#timer ??= this.#deps.clock.after(ROUND_MS, () => {
      this.#timer = null;
      this.#round();
      this.#schedule();
    });
  }

  #round(): void {
    const { readClaims, canForward, announce, probe, queue, linkOf, onRoundEnd } = this.#deps;
    readClaims();
    const pinged: [Entry, SharedClaim][] = [];
    for (const [entry, claim] of [...this.#claims].slice(0, VIPS_PER_ROUND)) {
      this.#claims.delete(entry);
      this.#claims.set(entry, claim);
      const frame = claim.round(isHeld(entry), canForward(entry));
      if (frame === 'announcement') announce(entry);
      if (entry.state?.phase !== 'standing-by') continue;
      if (this.isOwnTurn(entry)) queue.add(entry);
      else pinged.push([entry, claim]);
      if (frame === 'probe' && !queue.has(entry))
        probe(entry, claim.isProbed ? 'check' : 'failover');
    }
    for (const [link, group] of Map.groupBy(pinged, ([entry]) => linkOf(entry))) {
      if (link !== undefined) void this.#pingOtherCluster(link, group);
    }
    onRoundEnd();
  }

  async #pingOtherCluster(link: Link, group: readonly [Entry, SharedClaim][]): Promise<void> {
    const vips = group.flatMap(([{ address }, { holder: mac }]) => (mac ? { address, mac } : []));
    const answers = await this.#deps.membersOn(link).probes.pingVips(vips);
    for (const [entry, claim] of group) {
      const mac = answers.get(entry.address);
      if (mac !== undefined && isWaiting(entry)) claim.hear(mac);
    }
  }
}
