/**
 * Decides which of two clusters answers ARP and NDP for a VIP of a *shared* pool. One cluster is
 * the pool's *primary*, and the other its *standby*. The two have no connection apart from the
 * link, so each goes by what it hears there. To *claim* the VIP is to start answering for it. Rules
 * S1 to S3 in docs/design/without-quorum.md. Pure.
 *
 * Suppose that a1 holds the VIP for the primary cluster, and that b1 stands by for the other one.
 * b1 pings the VIP in each *round* of 200 ms. When a1's cluster fails, b1 pings for four more
 * rounds, then asks by ARP or NDP, and claims the VIP after about 2 s of silence. When a1 is back
 * and has been able to forward traffic for five rounds, a1 claims the VIP again. b1 hears a1's
 * announcement, and stops answering.
 *
 * The class counts rounds and not time, so that an agent that has stalled does not mistake its own
 * pause for the other cluster's silence.
 */
import type { Millis } from '../../base/clock.ts';
import type { SharedRole } from '../../cluster/spec/spec.ts';

export const ROUND_MS: Millis = 200;
/**
 * The standby claims the VIP after more silent rounds than this. That is longer than a failover
 * between two hosts of the other cluster takes.
 */
const SILENT_ROUNDS = 10;
/** A standby that has never heard the other cluster claims the VIP after this many rounds. */
const FIRST_SILENT_ROUNDS = 2;
/**
 * The other cluster is watched by ping, which does not count against a switch's ARP rate limit.
 * After this many silent rounds, ARP or NDP probes begin.
 */
const PING_ROUNDS = 4;
/**
 * The primary takes the VIP from a working standby only after the primary's host has been able to
 * forward traffic to pods for this many rounds in a row. When the primary's pods return, kube-proxy
 * may need a second to write their rules.
 */
const PREEMPT_ROUNDS = 5;
/** A standby that holds the VIP announces it this often, so that the primary hears of it. */
const ANNOUNCE_EVERY_ROUNDS = 5;
/**
 * After hearing the standby, the primary announces the VIP in this many rounds. One announcement
 * would not do, because the standby may answer a client once more before it has given way.
 */
const DEFEND_ROUNDS = 3;
/** If both clusters have answered for this many rounds, neither is going to give way. */
const CONTESTED_ROUNDS = 25;

export class SharedClaim {
  role: SharedRole;
  /** The MAC of the other cluster's host that was heard last; null if none ever was. */
  holder: string | null = null;
  /**
   * Whether an ARP or NDP probe has gone out since the other cluster was last heard. Set by
   * claim-probes.ts, and cleared by {@link hear}.
   */
  isProbed = false;
  /**
   * How many rounds this host waits in addition before a claim, so that two hosts do not keep
   * claiming at the same moment. It is 0 or 1, depending on this host's MAC.
   */
  readonly #extraRounds: number;
  /** The rounds since the other cluster was last heard. */
  #silentRounds = 0;
  /** The consecutive rounds in which this host could forward the VIP's traffic. */
  #readyRounds = 0;
  /**
   * The consecutive rounds in which this host held the VIP while the other cluster answered too.
   */
  #contestedRounds = 0;

  /**
   * If both clusters are configured as standby and claim the VIP at the same moment, both give way,
   * and would then claim together again. To break that tie, a host with an odd MAC waits one round
   * longer.
   * @param mac this host's MAC
   */
  constructor(role: SharedRole, mac = '00') {
    this.role = role;
    this.#extraRounds = Number.parseInt(mac.slice(-2), 16) % 2;
  }

  /** Call when a host of the other cluster has answered for the VIP, or has announced it. */
  hear(mac: string): void {
    this.holder = mac;
    this.isProbed = false;
    this.#silentRounds = 0;
  }

  /** Whether the other cluster answers, or did so a moment ago. */
  isServedElsewhere(): boolean {
    return this.holder !== null && this.#silentRounds <= SILENT_ROUNDS + this.#extraRounds;
  }

  /** Whether both clusters have kept answering for 5 s, as when both are configured as primary. */
  isContested(): boolean {
    return this.#contestedRounds >= CONTESTED_ROUNDS;
  }

  mayClaim(): boolean {
    if (this.role === 'primary')
      return !this.isServedElsewhere() || this.#readyRounds >= PREEMPT_ROUNDS;
    return this.isProbed && !this.isServedElsewhere() && this.#silentRounds >= FIRST_SILENT_ROUNDS;
  }

  /** Counts a round, and returns what this host should send for the VIP in that round. */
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
