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

/** Beyond this many rounds the oldest are dropped, which can only shorten the lease. */
export const MAX_OUTSTANDING_ROUNDS = 1_024;

export function isPromiseInBounds(promiseMs: Millis): boolean {
  return promiseMs >= PROMISE_MIN_MS && promiseMs <= PROMISE_LIMIT_MS;
}

/**
 * L(E): the longest lease that a promise of `promiseMs` covers at a clock rate error of `drift`.
 */
export function leaseLength(promiseMs: Millis, drift: number): Millis {
  return Math.floor((promiseMs * (1 - drift)) / (1 + drift));
}

/**
 * Rule R9: the length of the promise that a round requests, `silent` ms after a quorum last
 * acknowledged one. It shrinks from E to a minimum that spans two rounds. Otherwise a leader that
 * can send but not receive would keep its followers from voting for another E after its last round.
 * A shorter promise is safe, because the lease from that round is shorter too.
 */
export function promiseWithoutQuorum(timing: Timing, silent: Millis): Millis {
  const { promiseMs, heartbeatMs } = timing;
  const twoRoundsMs = idleHeartbeatMs(timing) + heartbeatMs;
  const least = Math.min(promiseMs, Math.max(PROMISE_MIN_MS, twoRoundsMs));
  return Math.max(least, Math.min(promiseMs, Math.floor(promiseMs + twoRoundsMs - silent)));
}

interface Round {
  readonly sentAt: Millis;
  /** When the round's promise has expired, so that an ack is useless. */
  readonly uselessAt: Millis;
  /**
   * The end of the lease if a quorum acknowledges this round. Never later than for a later round.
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
    // An ack of this round also counts for earlier rounds. But the follower may have missed those,
    // and then has made only this round's promise. So no earlier round may give a longer lease.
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
   * The configuration changed, and the new quorum has acknowledged `round`. The lease must not
   * outlast that quorum's promises, because only consecutive configurations are sure to overlap.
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
    // Copying the array costs more than keeping a few stale rounds.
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
  /** Rule R2: the end of any promise made before the restart. No release cancels it. */
  readonly #restartUntil: Millis;
  #until: Millis = 0;
  #term: Term = 0;
  #leader: NodeId | null = null;
  /**
   * The acknowledged promises that may still run, which this node would have to honor after a
   * restart. Each is shorter than the one before it in the list, and ends later.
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

  /** Whether a promise made before the restart may still bind, whichever member is leader. */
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
   * Records a promise that is about to be acknowledged. Returns the longest unexpired promise to
   * any leader, which is how long a restarted process would have to wait (R2).
   */
  recordAck(now: Millis, promiseMs: Millis): Millis {
    const longer = this.#acked.filter((each) => each.until > now && each.promiseMs > promiseMs);
    this.#acked = [...longer, { promiseMs, until: now + promiseMs }];
    return longer[0]?.promiseMs ?? promiseMs;
  }

  /** The end of the promise if it was last made to this leadership; else 0. */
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

  /** Rule R8: cancels the promise only if it was made to exactly this term and leader. */
  release(release: Release): void {
    if (release.term === this.#term && release.leader === this.#leader) this.#until = 0;
  }
}
