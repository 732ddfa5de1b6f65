/**
 * Before this host *claims* a Service VIP, that is, starts to answer for it, the host sends an ARP
 * or NDP probe to find out whether another device uses the address. This file decides whether that
 * probe is needed, and sends it. other-claims.ts handles the answers.
 *
 * Some switches disable a port that sends too much ARP, so each link has a *budget* of packets per
 * second. A probe with the urgency `claim` may use most of the budget. One with the urgency `check`
 * is sent only if the link is quiet.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { PoolSpec, Spec } from '../../cluster/spec/spec.ts';
import { noServices, type ServiceState } from '../../cluster/state/services.ts';
import { type ClusterState, emptyState } from '../../cluster/state/state.ts';
import type { NodeId } from '../../raft/types.ts';
import { probeCodec } from '../../vip/frames.ts';
import type { AnnounceLink, Link, Urgency } from '../../vip/ports.ts';
import { isRecentlyHeld, type Moment, momentOf } from '../../vip/recent-vips.ts';
import type { SharedRounds } from './shared-rounds.ts';
import type { Entry } from './vip-entries.ts';
import { isRefused } from './vip-state.ts';

/**
 * Suppose that the VIP's previous holder has released it within this time. No other device is then
 * likely to use the address. So if the link's budget has no room for a probe, this host claims the
 * VIP without one, because waiting would lengthen a planned move.
 */
const HANDED_OVER_MS: Millis = 10_000;
/** A running owner claims or refuses its VIP within this time. */
const CLAIM_MS: Millis = 3_000;
/** Under the usual ARP rate limit, each VIP can delay the probes of the others by this much. */
const CLAIM_PER_VIP_MS: Millis = 250;

interface ClaimProbesDeps {
  readonly clock: Clock;
  readonly selfId: NodeId;
  readonly inherited?: ReadonlyMap<string, Moment>;
  readonly link: AnnounceLink;
  readonly linkOf: (entry: Entry) => Link | undefined;
  readonly shared: Pick<SharedRounds, 'claimOf'>;
}

export class ClaimProbes {
  readonly #deps: ClaimProbesDeps;
  /** By VIP, when another member or this host's previous agent was last known to serve it. */
  readonly #servedAt: Map<string, Moment>;
  #state = emptyState;
  /** By VIP, since when its assignment and its link have been unchanged. */
  readonly #assignedAt = new Map<string, Millis>();
  /** Since when the assignments have been current. Infinite without a grant. */
  #since = Number.POSITIVE_INFINITY;
  /** The last renewal of this host's grant. The assignments say nothing about any later time. */
  #renewedAt: Moment | undefined;

  constructor(deps: ClaimProbesDeps) {
    this.#deps = deps;
    this.#servedAt = new Map(deps.inherited);
  }

  /** Whether a claim of the VIP is a failover, which a device's answer does not prevent. */
  wasServed(address: string): boolean {
    const { assignments } = this.#state.services ?? noServices;
    return isRecentlyHeld(this.#deps.clock, this.#servedAt.get(address), assignments.size);
  }

  /**
   * Call for each grant. After a time without grants, as without a quorum or after a stall, the
   * owners may be gone, so the assignments must last anew before they count.
   */
  noteRenewal(): void {
    const { clock } = this.#deps;
    const { grantMs } = this.#state.services ?? noServices;
    // A step of the wall clock is no such time, if the grants go on.
    if (clock.now() - (this.#renewedAt?.at ?? Number.NEGATIVE_INFINITY) > grantMs + CLAIM_MS) {
      this.#noteServed();
      this.#since = Math.max(this.#since, clock.now());
    }
    this.#renewedAt = momentOf(clock);
  }

  follow(state: ClusterState, hasGrant: boolean): void {
    const now = this.#deps.clock.now();
    const { allocations, assignments } = state.services ?? noServices;
    this.#noteServed();
    // An edit may put a VIP on another link, where its claim is a first claim again.
    const moved = movedPools(this.#state.spec, state.spec);
    for (const vip of new Set([...this.#servedAt.keys(), ...this.#assignedAt.keys()])) {
      const [before, after] = [this.#state.services?.allocations.get(vip), allocations.get(vip)];
      const hasMoved = before !== undefined && before.interface !== after?.interface;
      if (after !== undefined && !hasMoved && !moved.has(after.pool)) continue;
      this.#servedAt.delete(vip);
      if (this.#assignedAt.has(vip)) this.#assignedAt.set(vip, now);
    }
    if (assignments !== this.#state.services?.assignments) this.#noteAssigned(assignments, now);
    this.#since = hasGrant ? Math.min(this.#since, now) : Number.POSITIVE_INFINITY;
    this.#state = state;
  }

  /** Each VIP has its own time, because in a busy cluster some assignment is always new. */
  #noteAssigned(assignments: ServiceState['assignments'], now: Millis): void {
    for (const vip of this.#assignedAt.keys())
      if (!assignments.has(vip)) this.#assignedAt.delete(vip);
    for (const [vip, { owner, index }] of assignments) {
      const before = this.#state.services?.assignments.get(vip);
      if (before?.owner !== owner || before.index !== index) this.#assignedAt.set(vip, now);
    }
  }

  /**
   * An owner that is absent or refuses its VIP soon loses it, so a lasting assignment shows that
   * the VIP is served. That is not so in a shared pool, where the other cluster may serve the VIP.
   */
  #noteServed(): void {
    const seen = this.#renewedAt;
    const { spec, services: { allocations, assignments, grantMs } = noServices } = this.#state;
    const lastingMs = grantMs + CLAIM_MS + assignments.size * CLAIM_PER_VIP_MS;
    if (seen === undefined || seen.at - this.#since < lastingMs) return;
    const shared = new Set(spec.pools?.filter((it) => it.shared).map(({ name }) => name));
    for (const [vip, { owner, revoked }] of assignments) {
      if (seen.at - (this.#assignedAt.get(vip) ?? seen.at) < lastingMs) continue;
      const isShared = shared.has(allocations.get(vip)?.pool ?? '');
      if (!revoked && !isShared && owner !== this.#deps.selfId) this.#servedAt.set(vip, seen);
    }
  }

  /**
   * Sends the probe if one is needed. Returns false if the claim must wait for the link's budget.
   */
  beforeClaim(entry: Entry): boolean {
    if (isRefused(entry.state)) return this.send(entry, 'check');
    if (this.#deps.shared.claimOf(entry) !== undefined) return this.send(entry, 'claim');
    // An `adopted` VIP is one that this host takes over without a leader. adoption.ts has already
    // probed that VIP and got no answer, so no further probe is needed.
    if (entry.state?.basis === 'adopted') return true;
    const [former] = this.#state.services?.formerOwners?.get(entry.address) ?? [];
    const sinceMs =
      this.#deps.clock.wallNow() - (former?.releasedWallMs ?? Number.NEGATIVE_INFINITY);
    if (Math.abs(sinceMs) > HANDED_OVER_MS) return this.send(entry, 'claim');
    this.send(entry, 'check');
    return true;
  }

  /**
   * Sends one probe. Returns false if the link's budget does not allow one now. A VIP that is only
   * routed needs no probe, so the result is then true.
   */
  send(entry: Entry, urgency: Urgency): boolean {
    const { link } = this.#deps;
    const { name, mac } = this.#deps.linkOf(entry) ?? {};
    if (name === undefined || mac == null || entry.isRouted) return true;
    if (link.admit?.(name, entry.address, urgency) === false) return false;
    link.send(name, probeCodec.question(entry.address, mac));
    const claim = this.#deps.shared.claimOf(entry);
    if (claim !== undefined) claim.isProbed = true;
    return true;
  }
}

/** The names of the pools that an edit has put on other links, or has shared or unshared. */
function movedPools(before: Spec, after: Spec): ReadonlySet<string> {
  const linksOf = (pool: PoolSpec): string =>
    [pool.interface, pool.interfaces, pool.announce, pool.arp, pool.shared].join();
  const former = before === after ? [] : (before.pools ?? []);
  const moved = former.filter((old) =>
    after.pools?.some((pool) => pool.name === old.name && linksOf(pool) !== linksOf(old)),
  );
  return new Set(moved.map(({ name }) => name));
}
