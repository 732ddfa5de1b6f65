/**
 * Reacts when another host claims a control-plane VIP by ARP or NDP (rule R12 in
 * docs/design/lease.md). Replies to this host's own probes are handled in conflict-probe.ts.
 *
 * **A member claims the VIP.** Suppose that n1, a virtual machine, was paused while it held the
 * VIP, and that n2 has taken over. n1 resumes and announces the VIP. Each host now sees the other's
 * claim, and neither knows whose lease is outdated. So each waits until a quorum acknowledges a
 * heartbeat that it sent after the claim. Only n2 gets that acknowledgment, and n2 then *defends*
 * the VIP: it announces the VIP again.
 *
 * n1's claims should end with its old lease. If they go on for longer, something else is wrong, and
 * n2 ends the conflict by a *hold-off*: it releases all VIPs, and holds none for a while.
 *
 * **A non-member claims the VIP.** The VIP's `onConflict` policy decides. With `defend`, the holder
 * announces the VIP again, because one forged frame must not take the VIP down. With `yield`, every
 * member that hears the claim leaves the VIP alone for a while.
 */
import type { Alarm } from '../base/alarm.ts';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import type { Logger } from '../base/log.ts';
import type { Claim } from './ports.ts';

export type ConflictPolicy = 'defend' | 'yield';

/** How long a hold-off lasts, and how long a VIP is yielded after a non-member's last claim. */
const HOLD_OFF_MS: Millis = 10_000;
/** If a non-member keeps claiming a VIP, the defense and the log line come only this often. */
const DEFEND_EVERY_MS: Millis = 10_000;
/**
 * After this long without another claim, the alarm ends, and a member's next claim counts as new.
 */
const FORGET_AFTER_MS: Millis = 60_000;

export interface ConflictDeps {
  readonly clock: Clock;
  readonly log: Logger;
  /** Whether the MAC is this host's. A bridge or a bond can send a host its own frames back. */
  readonly isOwn: (mac: string) => boolean;
  /** The name of the other member with this MAC, or null. */
  readonly memberOf: (mac: string) => string | null;
  readonly policyOf: (address: string) => ConflictPolicy;
  readonly holds: (address: string) => boolean;
  readonly term: () => number;
  /** The longest time for which a paused holder can go on claiming after it has resumed. */
  readonly staleLeaseMs: () => Millis;
  /**
   * Whether the cluster has only one voter. That voter is its own quorum, so an acknowledged
   * heartbeat does not prove that it is the rightful holder: it may have been started from an old
   * disk image, while another member leads. So when another member claims the VIP, a sole voter
   * always releases its VIPs instead of defending them.
   */
  readonly isSoleVoter: () => boolean;
  /**
   * Whether this host is probing the VIP. The previous holder may answer that probe, and
   * its answer must not count as a member's claim.
   */
  readonly isProbing: (address: string) => boolean;
  /** Announces the VIP again. */
  readonly defend: (address: string) => void;
  /** Asks whether the VIPs are still in use. Runs before a hold-off or a yield ends. */
  readonly probe: () => Promise<void>;
  /** Called when {@link Conflicts.problem} or {@link Conflicts.yielded} changed. */
  readonly onChange: () => void;
}

/**
 * The host that last claimed a VIP, for the alarm and the log. `member` is null for a non-member.
 */
interface Conflict {
  mac: string;
  member: string | null;
  claims: number;
  /** When this MAC address made the first of its `claims`. */
  readonly firstAt: Millis;
  lastAt: Millis;
  loggedAt: Millis;
}

/**
 * A series of claims of one VIP by one other member. If the series lasts no longer than a lease,
 * that member has probably just resumed from a pause. A longer series shows a lasting conflict. A
 * new series begins in a new term, or after {@link FORGET_AFTER_MS} without a claim.
 */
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

/**
 * Invariants:
 * - A member's claim causes neither a defense nor a hold-off until a quorum has acknowledged a
 *   heartbeat that was sent after the claim, in the same term.
 * - A hold-off or a yield ends only after the VIPs have been probed again, or while a probe is
 *   running.
 */
export class Conflicts {
  readonly #deps: ConflictDeps;
  /** By VIP, the last conflict. A member's claim is entered only if it causes a hold-off. */
  readonly #conflicts = new Map<string, Conflict>();
  /** By VIP and member, the current series of claims. Each claim extends or replaces its entry. */
  readonly #disputes = new Map<string, Dispute>();
  /**
   * By VIP and member, the oldest claim that still waits for a quorum's acknowledgment. Added when
   * the claim arrives, and removed by {@link confirmed}.
   */
  readonly #unanswered = new Map<string, MemberClaim>();
  /** By VIP, until when it is left to a non-member. Set by each claim, and removed by `#expire`. */
  readonly #yielded = new Map<string, Millis>();
  /** Set by `#answer` when this host gives way to a member, and cleared by `#expire`. */
  #holdOff: { readonly reason: string; readonly until: Millis } | null = null;
  /** Fires when the first yield or the hold-off is due to end. */
  #timer: Timer | null = null;
  #stopped = false;
  #total = 0;

  constructor(deps: ConflictDeps) {
    this.#deps = deps;
  }

  /**
   * How often another host has claimed a VIP that this host held, for the metrics. A member's
   * claims count only if they cause a hold-off, so those of a resumed machine do not.
   */
  get total(): number {
    return this.#total;
  }

  /** Handles a received claim. */
  handleClaim({ address, mac }: Claim): void {
    if (this.#stopped || this.#deps.isOwn(mac)) return;
    const member = this.#deps.memberOf(mac);
    if (member === null) this.#claimedByNonMember(address, mac);
    else if (this.#deps.holds(address) && !this.#deps.isProbing(address))
      this.#claimedByMember(address, mac, member);
  }

  /** Whether a member's claim is waiting for the next call of {@link confirmed}. */
  get awaitsQuorum(): boolean {
    return this.#unanswered.size > 0;
  }

  /**
   * A quorum has acknowledged the heartbeat that this host sent at `sentAt`. So this host was the
   * rightful holder when it received any earlier claim, and can now react to those claims.
   */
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

  /** Reacts to a member's claim once a quorum has confirmed this host: defends, or holds off. */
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

  /**
   * Records a conflict for the alarm, and logs it unless the same conflict was logged within
   * {@link DEFEND_EVERY_MS}. Returns whether it logged, which is also when a defense is due.
   */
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

  /**
   * Ends the hold-off and the yields whose time is up. It probes first, so that a non-member which
   * still uses a VIP blocks the claim that would follow.
   */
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
