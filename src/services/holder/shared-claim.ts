/**
 * Decides when this cluster answers ARP and NDP for an address that it shares with another one.
 * It counts rounds instead of time, so that a stalled agent does not mistake its pause for silence.
 * Rules S1 to S3 in docs/design/grants.md. Pure.
 *
 * Say the primary cluster stops answering. The standby pings it for four rounds, then asks by ARP
 * or NDP, and claims the address after ten or eleven silent rounds. The primary takes it back once
 * it has been able to forward for five rounds, and the standby yields to its announcement.
 */
import type { Millis } from '../../base/clock.ts';
import type { SharedRole } from '../../cluster/spec/spec.ts';

export const ROUND_MS: Millis = 200;
/** Outlasts a failover within the other cluster. */
const SILENT_ROUNDS = 10;
/** For a standby that has never heard the other cluster. */
const FIRST_SILENT_ROUNDS = 2;
/** A ping stands in for the ARP or NDP probe until it has been unanswered for this long. */
const PING_ROUNDS = 4;
/** Lets kube-proxy, which synchronizes at most once a second, learn of returning endpoints. */
const PREEMPT_ROUNDS = 5;
const ANNOUNCE_EVERY_ROUNDS = 5;
/** The standby may answer a client once more before it has read the primary's claim. */
const DEFEND_ROUNDS = 3;
const CONTESTED_ROUNDS = 25;

export class SharedClaim {
  role: SharedRole;
  /** The other cluster's host that was heard last. */
  holder: string | null = null;
  /** Whether an ARP or NDP probe has been sent since. */
  isProbed = false;
  readonly #extraRounds: number;
  #silentRounds = 0;
  #readyRounds = 0;
  #contestedRounds = 0;

  /** @param mac of this host. It separates two standbys that have yielded to each other. */
  constructor(role: SharedRole, mac = '00') {
    this.role = role;
    this.#extraRounds = Number.parseInt(mac.slice(-2), 16) % 2;
  }

  /** A host of another cluster has answered or announced. */
  hear(mac: string): void {
    this.holder = mac;
    this.isProbed = false;
    this.#silentRounds = 0;
  }

  /** Whether the other cluster answers, or did so a moment ago. */
  isServedElsewhere(): boolean {
    return this.holder !== null && this.#silentRounds <= SILENT_ROUNDS + this.#extraRounds;
  }

  /** Whether the other cluster does not yield, as when both are primary. */
  isContested(): boolean {
    return this.#contestedRounds >= CONTESTED_ROUNDS;
  }

  mayClaim(): boolean {
    if (this.role === 'primary')
      return !this.isServedElsewhere() || this.#readyRounds >= PREEMPT_ROUNDS;
    return this.isProbed && !this.isServedElsewhere() && this.#silentRounds >= FIRST_SILENT_ROUNDS;
  }

  /** Returns the frame to send in this round. */
  round(isHeld: boolean, canForward: boolean): 'ping' | 'probe' | 'announcement' | null {
    const isContested = isHeld && this.isServedElsewhere();
    const defends = isContested && this.#silentRounds < DEFEND_ROUNDS;
    this.#silentRounds++;
    this.#readyRounds = canForward ? this.#readyRounds + 1 : 0;
    this.#contestedRounds = isContested ? this.#contestedRounds + 1 : 0;
    if (!isHeld)
      return this.holder !== null && this.#silentRounds <= PING_ROUNDS ? 'ping' : 'probe';
    const isDue = this.role === 'standby' && this.#silentRounds % ANNOUNCE_EVERY_ROUNDS === 0;
    return defends || isDue ? 'announcement' : null;
  }
}
