/**
 * Infers from Raft messages whether the leader is reachable and how the previous leadership ended,
 * and thus whether the VIPs may be down. Followers do not vote while the leader's lease may be
 * valid, so every election follows either a handover or a long silence of the leader.
 *
 * This class has no timers, because they would wake an idle host. It notices a silence only when a
 * caller asks, an election begins or the connection to the leader breaks.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { Message } from '../../raft/message.ts';
import type { NodeId, Term } from '../../raft/types.ts';

/** How a leadership ended. */
export interface LeadershipEnd {
  readonly handedOver: boolean;
  /** The time from that leader's last heartbeat to its successor's first; null after a handover. */
  readonly silentMs: Millis | null;
}

export interface LivenessListener {
  /** The leader has released the VIPs. */
  onRelease(): void;
  /** The leader may be gone. */
  onSilence(): void;
  /** Heartbeats have resumed, from the same leader or another. */
  onReturn(): void;
}

interface KnownLeader {
  readonly leader: NodeId;
  readonly term: Term;
  lastAt: Millis;
  handedOver: boolean;
  /** The longest normal gap between its heartbeats. */
  pauseMs: Millis;
}

/**
 * Each heartbeat carries `promiseMs`, the time for which followers must not vote. If no further
 * heartbeat arrives within this share of that time, the heartbeats count as paused. In the built-in
 * timing profiles, half of `promiseMs` is at least two heartbeat intervals.
 */
const PAUSE_RATIO = 0.5;

export class LeaderLiveness {
  readonly #clock: Clock;
  #listener: LivenessListener | null = null;
  #heard: KnownLeader | null = null;
  #before: LeadershipEnd | null = null;
  #steadySince: Millis | null = null;
  #electionAt: Millis = Number.NEGATIVE_INFINITY;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  listen(listener: LivenessListener | null): void {
    this.#listener = listener;
  }

  /** Call with each message, before the node handles it. */
  note(message: Message): void {
    const { type, from, term } = message;
    if (type === 'heartbeat') this.#onHeartbeat(from, term, message.promiseMs * PAUSE_RATIO);
    else if (type === 'vote' || type === 'pre-vote') this.#onElection();
    else if (type === 'vote-reply' || type === 'pre-vote-reply') {
      if (message.granted) this.#onElection();
    } else if (type === 'lease-release' || type === 'timeout-now') {
      if (!this.#isOf(from, term) || this.#heard?.handedOver !== false) return;
      this.#heard.handedOver = true;
      this.#listener?.onRelease();
    }
  }

  /** Forgets the known leader, so that the next heartbeat is accepted even if its term is lower. */
  forget(): void {
    this.#heard = null;
  }

  /** The connection to a member broke. */
  lost(id: NodeId): void {
    if (this.#heard?.leader !== id) return;
    this.#steadySince = null;
    this.#listener?.onSilence();
  }

  /** Since when heartbeats have been regular; null while they are not. */
  get steadySince(): Millis | null {
    return this.#isPausing(this.#clock.now()) ? null : this.#steadySince;
  }

  /** The time of the last heartbeat. */
  get heardAt(): Millis | null {
    return this.#heard?.lastAt ?? null;
  }

  /** When this host last received a vote request or a vote. */
  get electionAt(): Millis {
    return this.#electionAt;
  }

  /** How the leadership before `term` ended; null if this host saw none. */
  endBefore(term: Term): LeadershipEnd | null {
    if (this.#heard === null) return null;
    return this.#heard.term >= term ? this.#before : endOf(this.#heard, this.#clock.now());
  }

  #isOf(leader: NodeId, term: Term): boolean {
    return this.#heard?.leader === leader && this.#heard.term === term;
  }

  #isPausing(now: Millis): boolean {
    return this.#heard === null || now - this.#heard.lastAt > this.#heard.pauseMs;
  }

  #onElection(): void {
    const now = this.#clock.now();
    this.#electionAt = now;
    if (this.#isPausing(now)) this.#listener?.onSilence();
  }

  #onHeartbeat(leader: NodeId, term: Term, pauseMs: Millis): void {
    const heard = this.#heard;
    if (heard !== null && term < heard.term) return;
    const now = this.#clock.now();
    const wasAway = this.#steadySince === null || this.#isPausing(now);
    if (heard !== null && heard.term === term) {
      heard.lastAt = now;
      heard.pauseMs = pauseMs;
    } else {
      this.#before = heard === null ? null : endOf(heard, now);
      this.#heard = { leader, term, lastAt: now, handedOver: false, pauseMs };
    }
    if (!wasAway) return;
    this.#steadySince = now;
    this.#listener?.onReturn();
  }
}

function endOf({ handedOver, lastAt }: KnownLeader, now: Millis): LeadershipEnd {
  return { handedOver, silentMs: handedOver ? null : Math.round(now - lastAt) };
}
