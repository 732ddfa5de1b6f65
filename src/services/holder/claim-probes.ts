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
import { noServices, type ServiceState } from '../../cluster/state/services.ts';
import type { NodeId } from '../../raft/types.ts';
import { probeCodec } from '../../vip/frames.ts';
import type { AnnounceLink, Link, Urgency } from '../../vip/ports.ts';
import type { SharedRounds } from './shared-rounds.ts';
import type { Entry } from './vip-entries.ts';
import { isRefused } from './vip-state.ts';

/**
 * Suppose that the VIP's previous holder has released it within this time. No other device is then
 * likely to use the address. So if the link's budget has no room for a probe, this host claims the
 * VIP without one, because waiting would lengthen a planned move.
 */
const HANDED_OVER_MS: Millis = 10_000;
/** A member that keeps a VIP for this long has claimed it. One that refuses it loses it sooner. */
const CLAIMED_MS: Millis = 3_000;

interface ClaimProbesDeps {
  readonly clock: Clock;
  readonly selfId: NodeId;
  readonly inherited?: readonly string[];
  readonly link: AnnounceLink;
  readonly linkOf: (entry: Entry) => Link | undefined;
  readonly shared: Pick<SharedRounds, 'claimOf'>;
}

export class ClaimProbes {
  readonly #deps: ClaimProbesDeps;
  /** The allocated VIPs that another member, or this host's previous agent, has served. */
  readonly served: Set<string>;
  #services = noServices;
  /** Since when the assignments have been unchanged and current. Infinite without a grant. */
  #since = Number.POSITIVE_INFINITY;

  constructor(deps: ClaimProbesDeps) {
    this.#deps = deps;
    this.served = new Set(deps.inherited);
  }

  follow(services: ServiceState, hasGrant: boolean): void {
    const { clock, selfId } = this.#deps;
    const before = this.#services.assignments;
    if (clock.now() - this.#since >= CLAIMED_MS)
      for (const [vip, it] of before) if (!it.revoked && it.owner !== selfId) this.served.add(vip);
    for (const vip of this.served) if (!services.allocations.has(vip)) this.served.delete(vip);
    const since = before === services.assignments ? this.#since : Number.POSITIVE_INFINITY;
    this.#since = hasGrant ? Math.min(since, clock.now()) : Number.POSITIVE_INFINITY;
    this.#services = services;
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
    const [former] = this.#services.formerOwners?.get(entry.address) ?? [];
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
