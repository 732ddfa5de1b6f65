/** Reacts to other hosts' claims of the Service VIPs that this host wants. */
import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Responder } from '../../vip/responder.ts';
import type { Handover } from './handover.ts';
import type { PoolPlaces } from './pool-places.ts';
import type { SharedClaim } from './shared-claim.ts';
import type { SharedRounds } from './shared-rounds.ts';
import { type Entry, isHeld, type VipEntries } from './vip-entries.ts';

const DEFEND_EVERY_MS: Millis = 10_000;
/** Both hosts answer meanwhile, so this is part of the guarantee in docs/design/grants.md. */
const MAX_DEFENSE_DELAY_MS: Millis = 200;
const ALARM_MS: Millis = 60_000;

interface OtherClaimsDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly responder: Pick<Responder, 'claims'>;
  readonly handover: Pick<Handover, 'displace' | 'isReady'>;
  readonly entries: Pick<VipEntries, 'get' | 'all'>;
  readonly shared: Pick<SharedRounds, 'claimOf'>;
  readonly defend: (address: string) => void;
  readonly block: (address: string, reason: string) => void;
  /** Leaves the VIP to the other cluster of its shared pool. */
  readonly standBy: (entry: Entry) => void;
}

export class OtherClaims {
  readonly #deps: OtherClaimsDeps;
  /** Held VIPs that a member has claimed, and until when the answer may wait for the handover. */
  readonly #undefended = new Map<string, Millis>();

  constructor(deps: OtherClaimsDeps) {
    this.#deps = deps;
  }

  /** Handles the claims since the last call. */
  read(places: Pick<PoolPlaces, 'ownMacs' | 'isMember'>): void {
    const { clock, responder, handover, entries, shared, defend, block } = this.#deps;
    for (const { address, mac } of responder.claims()) {
      const entry = entries.get(address);
      if (entry === undefined || entry.isRouted || places.ownMacs.has(mac)) continue;
      const claim = shared.claimOf(entry);
      if (places.isMember(mac, entry.allocation.pool)) {
        if (entry.tenure === 'exclusive') continue;
        handover.displace(address, mac);
        const dueAt = this.#undefended.get(address) ?? clock.now() + MAX_DEFENSE_DELAY_MS;
        if (isHeld(entry)) this.#undefended.set(address, dueAt);
        else entry.defer(clock.now());
      } else if (claim !== undefined) {
        this.#hearOtherCluster(entry, claim, mac);
      } else if (!isHeld(entry)) {
        block(address, `a non-member host, ${mac}, answers for ${address}`);
      } else if (entry.conflict === null || clock.now() - entry.conflict.at >= DEFEND_EVERY_MS) {
        // A single forged frame must not take a VIP down.
        entry.conflict = { mac, at: clock.now() };
        defend(address);
      }
    }
    for (const [address, dueAt] of this.#undefended) {
      if (clock.now() < dueAt && !handover.isReady(address)) continue;
      this.#undefended.delete(address);
      // Rule K2. If this host has yielded instead, the fence drops the announcement.
      defend(address);
    }
  }

  /** Whether an answer waits for the next {@link read}. */
  isDefending(): boolean {
    return this.#undefended.size > 0;
  }

  /** Held VIPs that another host has claimed recently. */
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
