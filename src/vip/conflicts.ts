/**
 * Handles another host's claim of a VIP (R12). A member's claim means that one of the two has an
 * outdated lease, so this host acts only once a quorum has confirmed its own. It then announces
 * again. Claims that outlast a lease make it release and hold nothing for a while.
 *
 * For a non-member, the VIP's policy applies.
 * `defend` announces again, rate-limited, because one forged frame must not take the VIP down. With
 * `yield`, no member holds the VIP for a while, since all of them receive the claim.
 *
 * Only unsolicited claims arrive here. Replies to probes go to {@link ConflictProbe}.
 */
import type { Alarm } from '../base/alarm.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { Claim } from './ports.ts';

export type ConflictPolicy = 'defend' | 'yield';

/** How long a VIP is yielded, and how long a host holds nothing after a member's claim. */
const HOLD_OFF_MS: Millis = 10_000;
/** A VIP is defended, and its conflict logged, at most once in this time. */
const DEFEND_EVERY_MS: Millis = 10_000;
/** An older claim no longer raises an alarm. */
const FORGET_AFTER_MS: Millis = 60_000;

export interface ConflictDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Whether this host has the MAC. A bridge or a bond can reflect its own frames. */
  readonly isOwn: (mac: string) => boolean;
  /** The name of the other member with this MAC, or null. */
  readonly memberOf: (mac: string) => string | null;
  readonly policyOf: (address: string) => ConflictPolicy;
  readonly holds: (address: string) => boolean;
  readonly term: () => number;
  /** How long a former holder that resumes can go on claiming. */
  readonly staleLeaseMs: () => Millis;
  /** A sole voter confirms its own rounds, even if it was restored and others lead by now. */
  readonly isSoleVoter: () => boolean;
  /** Whether a probe is running, whose replies must not count as claims. */
  readonly isProbing: () => boolean;
  /** Announces the VIP again. */
  readonly defend: (address: string) => void;
  /** Probes the VIPs before one of them is claimed again. */
  readonly probe: () => Promise<void>;
  /** Called when {@link Conflicts.problem} or {@link Conflicts.yielded} changed. */
  readonly onChange: () => void;
}

interface Conflict {
  mac: string;
  member: string | null;
  claims: number;
  /** The time of the first counted claim. */
  readonly firstAt: Millis;
  lastAt: Millis;
  loggedAt: Millis;
}

/** A member's claims of one VIP in one term, with pauses of less than {@link FORGET_AFTER_MS}. */
interface Dispute {
  readonly term: number;
  readonly firstAt: Millis;
  lastAt: Millis;
  isLogged: boolean;
}

interface MemberClaim extends Claim {
  readonly member: string;
  readonly at: Millis;
  readonly dispute: Dispute;
}

export class Conflicts {
  readonly #deps: ConflictDeps;
  /** The latest claimant of each VIP. */
  readonly #conflicts = new Map<string, Conflict>();
  /** By VIP and member. */
  readonly #disputes = new Map<string, Dispute>();
  /** Of each dispute, the oldest claim that no acknowledged round has followed. */
  readonly #unanswered = new Map<string, MemberClaim>();
  /** When the yielding of each VIP ends. */
  readonly #yielded = new Map<string, Millis>();
  #holdOff: { readonly reason: string; readonly until: Millis } | null = null;
  #timer: Timer | null = null;
  #stopped = false;
  #total = 0;

  constructor(deps: ConflictDeps) {
    this.#deps = deps;
  }

  /** The number of other hosts' claims of VIPs that were held here, except a resumed member's. */
  get total(): number {
    return this.#total;
  }

  /** Handles a received claim. */
  handleClaim({ address, mac }: Claim): void {
    if (this.#stopped || this.#deps.isOwn(mac)) return;
    const member = this.#deps.memberOf(mac);
    if (member === null) this.#claimedByNonMember(address, mac);
    else if (this.#deps.holds(address) && !this.#deps.isProbing())
      this.#claimedByMember(address, mac, member);
  }

  /** Whether a claim waits for {@link confirmed}. */
  get awaitsQuorum(): boolean {
    return this.#unanswered.size > 0;
  }

  /** A quorum has acknowledged the round that this host sent at `sentAt`. */
  confirmed(sentAt: Millis): void {
    const { holds, term } = this.#deps;
    for (const [key, claim] of this.#unanswered) {
      if (claim.at >= sentAt) continue;
      this.#unanswered.delete(key);
      if (claim.dispute.term === term() && holds(claim.address)) this.#answer(claim);
    }
  }

  /** Why this host must currently hold no VIP, or null. */
  problem(): string | null {
    return this.#holdOff?.reason ?? null;
  }

  /** Why no member may currently hold this VIP, or null. */
  yielded(address: string): string | null {
    if (!this.#yielded.has(address)) return null;
    const mac = this.#conflicts.get(address)?.mac ?? 'a non-member host';
    return `it was yielded to ${mac}, which is not a member`;
  }

  /** Warnings for `status`. */
  alarms(): readonly Alarm<'vip-conflict'>[] {
    const since = this.#deps.clock.now() - FORGET_AFTER_MS;
    return [...this.#conflicts].flatMap(([address, { mac, member, lastAt }]) => {
      if (lastAt < since) return [];
      const about = { code: 'vip-conflict', subject: address } as const;
      if (member !== null) {
        const message = `${member} (${mac}) has claimed ${address} while this node held it`;
        return [{ ...about, message, remedy: 'see its log' }];
      }
      const done = this.#deps.policyOf(address) === 'yield' ? 'yielded' : 'defended';
      return [
        {
          ...about,
          message: `${address} was claimed by ${mac}, which is not a member, and ${done}`,
        },
      ];
    });
  }

  stop(): void {
    this.#stopped = true;
    this.#unanswered.clear();
    this.#timer?.cancel();
  }

  #claimedByMember(address: string, mac: string, member: string): void {
    const [at, term, key] = [this.#deps.clock.now(), this.#deps.term(), `${address} ${member}`];
    let dispute = this.#disputes.get(key);
    if (dispute?.term !== term || at - dispute.lastAt > FORGET_AFTER_MS) {
      dispute = { term, firstAt: at, lastAt: at, isLogged: false };
      this.#disputes.set(key, dispute);
    }
    dispute.lastAt = at;
    if (this.#unanswered.get(key)?.dispute !== dispute)
      this.#unanswered.set(key, { address, mac, member, at, dispute });
  }

  #answer({ address, mac, member, dispute }: MemberClaim): void {
    const { clock, log, staleLeaseMs, isSoleVoter, defend, onChange } = this.#deps;
    if (isSoleVoter() || dispute.lastAt - dispute.firstAt > staleLeaseMs()) {
      this.#record(address, mac, member);
      const reason = `${member} (${mac}) claims ${address} as well`;
      this.#holdOff = { reason, until: clock.now() + HOLD_OFF_MS };
      this.#schedule();
      onChange();
      return;
    }
    defend(address);
    if (dispute.isLogged) return;
    dispute.isLogged = true;
    const reason = 'a quorum has confirmed this holder since: defended';
    log.warn('vip.conflict', { address, mac, member, holder: true, term: dispute.term, reason });
  }

  #claimedByNonMember(address: string, mac: string): void {
    const { clock, policyOf, holds, defend, onChange } = this.#deps;
    const holder = holds(address);
    const yields = policyOf(address) === 'yield';
    if (!holder && !yields) return;
    const isDue = this.#record(address, mac, null);
    if (!yields) {
      if (isDue) defend(address);
      return;
    }
    const wasYielded = this.#yielded.has(address);
    this.#yielded.set(address, clock.now() + HOLD_OFF_MS);
    this.#schedule();
    if (!wasYielded) onChange();
  }

  /** Records the conflict. Returns whether it is due to be logged and defended against. */
  #record(address: string, mac: string, member: string | null): boolean {
    const { clock, log, holds, term } = this.#deps;
    const now = clock.now();
    const holder = holds(address);
    if (holder) this.#total++;
    const before = this.#conflicts.get(address);
    const isOther = before?.member !== member;
    const isDue = before === undefined || isOther || now - before.loggedAt >= DEFEND_EVERY_MS;
    const same = before?.mac === mac ? before : null;
    const claims = (same?.claims ?? 0) + 1;
    const loggedAt = isDue ? now : before.loggedAt;
    const firstAt = same?.firstAt ?? now;
    this.#conflicts.set(address, { mac, member, claims, firstAt, lastAt: now, loggedAt });
    if (isDue) {
      const forMs = Math.round(now - firstAt);
      const reason = this.#outcome(address, member);
      log.error('vip.conflict', {
        address,
        mac,
        member,
        claims,
        holder,
        term: term(),
        forMs,
        reason,
      });
    }
    return isDue;
  }

  /** The consequence of a claim, for the log. */
  #outcome(address: string, member: string | null): string {
    if (member !== null) return 'another member also claims it: releasing all VIPs';
    const yields = this.#deps.policyOf(address) === 'yield';
    return `claimed by a non-member host: ${yields ? 'yielded' : 'defended'}`;
  }

  #schedule(): void {
    this.#timer?.cancel();
    this.#timer = null;
    const ends = [...this.#yielded.values(), ...(this.#holdOff ? [this.#holdOff.until] : [])];
    if (ends.length === 0 || this.#stopped) return;
    const { clock } = this.#deps;
    this.#timer = clock.after(Math.min(...ends) - clock.now(), () => void this.#expire());
  }

  /** Probes, and then ends the hold-offs that have expired. */
  async #expire(): Promise<void> {
    this.#timer = null;
    await this.#deps.probe();
    if (this.#stopped) return;
    const now = this.#deps.clock.now();
    if (this.#holdOff !== null && this.#holdOff.until <= now) this.#holdOff = null;
    for (const [address, until] of this.#yielded) if (until <= now) this.#yielded.delete(address);
    this.#schedule();
    this.#deps.onChange();
  }
}
