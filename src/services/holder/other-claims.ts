/**
 * Reacts when another host *claims* a Service VIP that this host holds or is about to hold, that
 * is, announces the VIP or answers ARP or NDP for it. The kernel records such claims. The reaction
 * depends on who has made the claim:
 *
 * - Another member, in a `keep` pool. Suppose that n2 adopted n1's VIP while n1 was cut off, and
 *   that n1 now has its grant back. n1 first sets up a *handover*, which forwards the connections
 *   that began on n2 to n2. Then n1 *defends* the VIP by announcing it, and n2 gives the VIP up.
 * - A host of the other cluster, in a pool that two clusters share. shared-claim.ts decides.
 * - Any other device. This host refuses the VIP, unless the cluster has served it recently. Then it
 *   defends the VIP and raises an alarm, even in a failover, where all members would refuse alike.
 */

import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Responder } from '../../vip/responder.ts';
import type { ConnectionHandover } from './handover.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';
import type { SharedClaim } from './shared-claim.ts';
import type { SharedRounds } from './shared-rounds.ts';
import { type Entry, isHeld, type VipEntries } from './vip-entries.ts';

/**
 * A VIP is defended against a non-member at most this often, so that the two do not flood the link.
 */
const DEFEND_EVERY_MS: Millis = 10_000;
/**
 * When another member claims a VIP that this host holds, this host waits at most this long for the
 * handover to be set up, and then announces the VIP anyway. Both hosts answer for the VIP during
 * the wait. So it adds to the time for which a VIP can have two holders, which
 * docs/design/without-quorum.md puts a limit on.
 */
const MAX_DEFENSE_DELAY_MS: Millis = 200;
/** The alarm about a conflict lasts this long after the last defense. */
const ALARM_MS: Millis = 60_000;

interface OtherClaimsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly responder: Pick<Responder, 'claims'>;
  readonly handover: Pick<ConnectionHandover, 'displace' | 'isReady'>;
  readonly entries: Pick<VipEntries, 'get' | 'all'>;
  readonly wasServed: (address: string) => boolean;
  readonly shared: Pick<SharedRounds, 'claimOf'>;
  readonly defend: (address: string) => void;
  /** Refuses the VIP for a while, so that the leader tries another member. */
  readonly block: (address: string, reason: string) => void;
  /** Stops answering for the VIP, and leaves it to the other cluster of its shared pool. */
  readonly standBy: (entry: Entry) => void;
}

export class OtherClaims {
  readonly #deps: OtherClaimsDeps;
  /**
   * The held VIPs that another member has claimed and that this host has yet to defend, each with
   * the latest time for the defense. {@link read} adds and removes them.
   */
  readonly #undefended = new Map<string, Millis>();

  constructor(deps: OtherClaimsDeps) {
    this.#deps = deps;
  }

  /** Handles the claims that the kernel has recorded since the last call. */
  read(places: Pick<PoolInterfaces, 'ownMacs' | 'isMember'>): void {
    const { clock, responder, handover, entries, wasServed, shared, defend, block } = this.#deps;
    for (const { address, mac } of responder.claims()) {
      const entry = entries.get(address);
      if (entry === undefined || entry.isRouted || places.ownMacs.has(mac)) continue;
      const claim = shared.claimOf(entry);
      if (places.isMember(mac, entry.allocation.pool)) {
        if (entry.holdMode === 'exclusive') continue;
        handover.displace(address, mac);
        const dueAt = this.#undefended.get(address) ?? clock.now() + MAX_DEFENSE_DELAY_MS;
        if (isHeld(entry)) this.#undefended.set(address, dueAt);
        else entry.defer(clock.now());
      } else if (claim !== undefined) {
        this.#hearOtherCluster(entry, claim, mac);
      } else if (!isHeld(entry) && !wasServed(address)) {
        block(address, `a non-member host, ${mac}, answers for ${address}`);
      } else if (entry.conflict === null || clock.now() - entry.conflict.at >= DEFEND_EVERY_MS) {
        // Keep the VIP. If this host gave way, any device could take a Service down with one frame.
        entry.conflict = { mac, at: clock.now() };
        defend(address);
      }
    }
    for (const [address, dueAt] of this.#undefended) {
      if (clock.now() < dueAt && !handover.isReady(address)) continue;
      this.#undefended.delete(address);
      // Announcing is safe even if this host has no grant. Its kernel has then already given the
      // VIP up on hearing the other member's claim, and the fence drops the announcement (rule K2
      // in docs/design/without-quorum.md).
      defend(address);
    }
  }

  /** Whether a defense is still waiting, so that {@link read} must be called again soon. */
  isDefending(): boolean {
    return this.#undefended.size > 0;
  }

  /** The VIPs that a non-member has claimed in the last minute while this host held them. */
  contested(): readonly { readonly address: string; readonly mac: string }[] {
    const since = this.#deps.clock.now() - ALARM_MS;
    return [...this.#deps.entries.all()].flatMap(({ address, conflict }) =>
      conflict !== null && conflict.at > since ? [{ address, mac: conflict.mac }] : [],
    );
  }

  #hearOtherCluster(entry: Entry, claim: SharedClaim, mac: string): void {
    const { clock, log } = this.#deps;
    claim.hear(mac);
    if (claim.isContested()) entry.conflict = { mac, at: clock.now() };
    if (claim.role === 'primary' || !isHeld(entry)) return;
    log.info('services.vip-yielded', { address: entry.address });
    this.#deps.standBy(entry);
  }
}
