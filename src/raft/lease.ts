/**
 * The two sides of the lease, each measured on its own node's clock. A follower that acknowledges a
 * heartbeat *promises* not to vote for the time E that the heartbeat names. A *round* is one
 * heartbeat to all members. The rules (R1, R2, …) are in docs/design/lease.md.
 *
 * `LeaderLease`: round k is sent at s_k and requests a promise of E_k. Once a quorum has
 * acknowledged k, no other leader can be elected before s_k + L(E_k), where L is `leaseLength`,
 * because each of those members began its promise after s_k. Counting from the send makes network
 * delay irrelevant.
 *
 * `VotePromise`: until when, and to which leader, this node has promised not to vote.
 */
import { assert } from '../base/assert.ts';
import { idleHeartbeatMs, outlasting } from './config.ts';
import type { Release } from './message.ts';
import type { Millis, NodeId, Term, Timing } from './types.ts';

/** Rule R3: a promise outside these bounds is neither made nor acknowledged. */
export const PROMISE_MIN_MS: Millis = 100;
export const PROMISE_LIMIT_MS: Millis = 5_000;

/**
 * The most rounds that are remembered. Older ones are dropped and their acks ignored. That is safe,
 * because it can only shorten the lease.
 */
export const MAX_OUTSTANDING_ROUNDS = 1_024;

export function isPromiseInBounds(promiseMs: Millis): boolean {
  return promiseMs >= PROMISE_MIN_MS && promiseMs <= PROMISE_LIMIT_MS;
}

/**
 * L(E): the longest lease that a promise of `promiseMs` covers. It is shorter than the promise,
 * because the leader's clock may run slow by the fraction `drift`, and the follower's fast.
 */
export function leaseLength(promiseMs: Millis, drift: number): Millis {
  return Math.floor((promiseMs * (1 - drift)) / (1 + drift));
}

/**
 * The length of the promise that a round requests, when no quorum has acknowledged a round for
 * `silent` ms (rule R9). As the silence grows, the length shrinks from E to a minimum that spans
 * two rounds. This is for a leader that can send but not receive. If it kept asking for the full E,
 * its followers could not replace it until E after its last round. Asking for less is safe, because
 * the lease from that round is shorter too.
 */
export function promiseWithoutQuorum(timing: Timing, silent: Millis): Millis {
  const { promiseMs, heartbeatMs } = timing;
  const twoRoundsMs = idleHeartbeatMs(timing) + heartbeatMs;
  const least = Math.min(promiseMs, Math.max(PROMISE_MIN_MS, twoRoundsMs));
  return Math.max(least, Math.min(promiseMs, Math.floor(promiseMs + twoRoundsMs - silent)));
}

interface Round {
  readonly sentAt: Millis;
  /** When the promise that this round requests has expired. A later ack cannot extend the lease. */
  readonly uselessAt: Millis;
  /**
   * The end of the lease if a quorum acknowledges this round. `start` lowers it if necessary, so
   * that it never exceeds the `expiresAt` of a later round.
   */
  expiresAt: Millis;
}

/** The lease of one leadership: derives the deadline from the rounds sent and acknowledged. */
export class LeaderLease {
  readonly #drift: number;
  readonly #electedAt: Millis;
  /** Consecutive rounds; the first is number `#firstRound`. */
  #rounds: Round[] = [];
  #firstRound = 1;
  #deadline: Millis = 0;
  #provenAt: Millis;
  #extendedAt: Millis = Number.NEGATIVE_INFINITY;
  #released = false;

  constructor(electedAt: Millis, drift: number) {
    this.#electedAt = electedAt;
    this.#provenAt = electedAt;
    this.#drift = drift;
  }

  /** The number of the newest round; 0 before the first. */
  get lastRound(): number {
    return this.#firstRound + this.#rounds.length - 1;
  }

  /** The instant before which this node alone may hold the VIP; 0 for none. */
  get deadline(): Millis {
    return this.#released ? 0 : this.#deadline;
  }

  get released(): boolean {
    return this.#released;
  }

  /** When the newest round that a quorum acknowledged was sent; initially the election time. */
  get provenAt(): Millis {
    return this.#provenAt;
  }

  get extendedAt(): Millis {
    return this.#extendedAt;
  }

  /** Like {@link provenAt}, but including the standby thread's rounds. */
  get lastQuorumAt(): Millis {
    return Math.max(this.#provenAt, this.#extendedAt);
  }

  /** Rule R15: a quorum has acknowledged a round that the standby thread sent at `sentAt`. */
  extend(deadline: Millis, sentAt: Millis): void {
    this.#deadline = Math.max(this.#deadline, deadline);
    this.#extendedAt = Math.max(this.#extendedAt, sentAt);
  }

  /** Starts a round and returns its number. `now` must be read before the round is sent. */
  start(now: Millis, promiseMs: Millis): number {
    assert(now >= this.#electedAt, 'a round before its election');
    this.#forget(now);
    const expiresAt = now + leaseLength(promiseMs, this.#drift);
    // An ack of this round also counts as an ack of all earlier rounds. But the follower may have
    // missed those, and so may have made only this round's promise, which can end sooner. The lease
    // from each earlier round is therefore cut to end no later than this round's.
    for (let i = this.#rounds.length - 1; i >= 0; i--) {
      const earlier = this.#rounds[i];
      if (earlier === undefined || earlier.expiresAt <= expiresAt) break;
      earlier.expiresAt = expiresAt;
    }
    this.#rounds.push({ sentAt: now, uselessAt: now + promiseMs, expiresAt });
    return this.lastRound;
  }

  /** A quorum of every active configuration has acknowledged `round` or a later one. */
  acknowledged(round: number): void {
    const entry = this.#rounds[round - this.#firstRound];
    if (entry === undefined) return;
    this.#provenAt = Math.max(this.#provenAt, entry.sentAt);
    this.#deadline = Math.max(this.#deadline, entry.expiresAt);
  }

  /**
   * Called when the voters have changed. `round` is the newest round that a quorum of the new
   * voters has acknowledged, and the lease is cut to what that round gives. The old voters'
   * promises are no longer enough: after one more change, a quorum that includes none of the
   * promising voters could elect another leader.
   */
  reconsider(round: number): void {
    const proven = this.#rounds[round - this.#firstRound]?.expiresAt ?? 0;
    this.#deadline = Math.min(this.#deadline, proven);
  }

  /** Gives up the lease for the rest of this leadership (rule R8). */
  release(): void {
    this.#released = true;
  }

  #forget(now: Millis): void {
    let useless = 0;
    while ((this.#rounds[useless]?.uselessAt ?? Number.POSITIVE_INFINITY) <= now) useless += 1;
    useless = Math.max(useless, this.#rounds.length - MAX_OUTSTANDING_ROUNDS + 1);
    // Removing rounds copies the array, so it is put off until enough of them are useless.
    if (useless < Math.max(8, this.#rounds.length / 2)) return;
    this.#rounds = this.#rounds.slice(useless);
    this.#firstRound += useless;
  }
}

interface AckedPromise {
  readonly promiseMs: Millis;
  readonly until: Millis;
}

/** This node's promise not to vote. It outlasts changes of term and role, and restarts. */
export class VotePromise {
  /**
   * The end of any promise that this node may have made before it restarted (rule R2). The node no
   * longer knows to which leader it made that promise, so no leader's release cancels it.
   */
  readonly #restartUntil: Millis;
  #until: Millis = 0;
  #term: Term = 0;
  #leader: NodeId | null = null;
  /**
   * The acknowledged promises that may still be running, which this node would have to honor after
   * a restart. The list is sorted by length, longest first. A shorter promise is listed only if it
   * ends later than the longer ones.
   */
  #acked: AckedPromise[] = [];

  /** `maxMs` is the stored `promiseMaxMs`. */
  constructor(now: Millis, maxMs: Millis, drift: number) {
    this.#restartUntil = maxMs === 0 ? Number.NEGATIVE_INFINITY : now + outlasting(maxMs, drift);
    if (maxMs > 0) this.#acked.push({ promiseMs: maxMs, until: this.#restartUntil });
  }

  /** This node neither votes nor campaigns before this instant. */
  get until(): Millis {
    return Math.max(this.#until, this.#restartUntil);
  }

  /** Whether this node is still waiting out a promise that it may have made before its restart. */
  isBoundByRestart(now: Millis): boolean {
    return now < this.#restartUntil;
  }

  /** How long the promise still lasts, in whole ms, rounded up. */
  remaining(now: Millis): Millis {
    return Math.max(0, Math.ceil(this.until - now));
  }

  /** Promises `leader` not to vote before `until`. Never shortens an earlier promise (R1). */
  make(until: Millis, term: Term, leader: NodeId): void {
    this.#until = Math.max(this.#until, until);
    this.#term = term;
    this.#leader = leader;
  }

  /**
   * Records a promise that is about to be acknowledged. Returns the full length of the longest
   * promise that is still running, to whichever leader. That length must be on disk, because a
   * restarted process has to wait that long before it votes (R2).
   */
  recordAck(now: Millis, promiseMs: Millis): Millis {
    const longer = this.#acked.filter((each) => each.until > now && each.promiseMs > promiseMs);
    this.#acked = [...longer, { promiseMs, until: now + promiseMs }];
    return longer[0]?.promiseMs ?? promiseMs;
  }

  /** When the promise ends, if it was last made to this leader in this term. Otherwise 0. */
  madeTo(term: Term, leader: NodeId): Millis {
    return term === this.#term && leader === this.#leader ? this.#until : 0;
  }

  /** Rule R15: the standby thread has made promises of up to `promiseMs` that end by `until`. */
  extend(until: Millis, promiseMs: Millis): void {
    this.#until = Math.max(this.#until, until);
    if (this.#acked.some((each) => each.promiseMs >= promiseMs && each.until >= until)) return;
    const others = this.#acked.filter((each) => each.promiseMs > promiseMs || each.until > until);
    this.#acked = [...others, { promiseMs, until }].sort((a, b) => b.promiseMs - a.promiseMs);
  }

  /**
   * Handles a leader's statement that it has given up its lease (rule R8). That cancels the
   * promise, but only if the promise was made to that leader in that term.
   */
  release(release: Release): void {
    if (release.term === this.#term && release.leader === this.#leader) this.#until = 0;
  }
}
