/**
 * The state of one Raft node and the operations that all roles share. Role-specific state lives in
 * `leadership` or `campaign`. The roles are in roles/, and raft.ts dispatches each input to one.
 *
 * There are two outgoing queues. `messages` may be sent at once. `afterAppend` holds replies that
 * depend on state that is not durable yet, so that no vote or append is acknowledged before its
 * fsync.
 *
 * A *promise* is a follower's commitment to the leader not to vote for a time E after a heartbeat.
 * The leader's lease rests on these promises. The rules (R1, R2, …) are in docs/design/lease.md.
 */
import { assert } from '../base/assert.ts';
import { CLOCK_DRIFT_LIMIT, type RaftConfig } from './config.ts';
import { isPromiseInBounds, type LeaderLease, VotePromise } from './lease.ts';
import { RaftLog } from './log/log.ts';
import type { ReadQueue, ReadState } from './log/readonly.ts';
import { restore } from './membership/confchange.ts';
import { ProgressTracker } from './membership/tracker.ts';
import type { Message, Release } from './message.ts';
import { electionTimeout, RETRY_SPREAD_MS } from './roles/election-timer.ts';
import type {
  Eligibility,
  HardState,
  Index,
  LogReader,
  Millis,
  NodeId,
  Role,
  Term,
  Timing,
} from './types.ts';

/** A leadership transfer in progress (rule R8). */
export interface Transfer {
  readonly to: NodeId;
  /**
   * When the transfer times out. The leader then accepts proposals again, unless it has already
   * released its lease, in which case it steps down.
   */
  readonly giveUpAt: Millis;
}

/** State that exists only while the node is leader. */
export interface Leadership {
  readonly lease: LeaderLease;
  readonly reads: ReadQueue;
  /**
   * The leader claims no VIP before this time. Until then, a voter that elected it may still have a
   * promise to an earlier leader, whose lease may rest on that promise (rule R4).
   */
  readonly claimNotBefore: Millis;
  /** See {@link LeaseView.leaderlessSince}. */
  readonly leaderlessSince: Millis;
  /** The index of the empty entry that opened the term. */
  readonly ownTermIndex: Index;
  /** No configuration change may be proposed before this index has been applied. */
  pendingConfIndex: Index;
  heartbeatDueAt: Millis;
  /** When a quorum last acknowledged a new round; initially the time of the election. */
  heardAt: Millis;
  transfer: Transfer | null;
  uncommittedBytes: number;
  /**
   * Whether the last log entry removes this node from the voters. If so, the leader appends nothing
   * more. The remaining voters may still need its vote, which it would refuse if its log were
   * longer than theirs. See membership.ts.
   */
  retiring: boolean;
  /**
   * Whether followers may lack entries or the commit index. If so, the next Ready (the core's batch
   * of output) sends them what they lack.
   */
  flushDue: boolean;
}

/** State that exists only while the node is a candidate or pre-candidate. */
export interface Campaign {
  readonly since: Millis;
  /** For each voter that refused only because of a promise: how long that promise still lasts. */
  readonly owed: Map<NodeId, Millis>;
  /**
   * Each granted vote says how long its voter's promise to an earlier leader still lasts. This is
   * the longest of those times. If this node wins, it waits that long to claim a VIP (R4).
   */
  grantedPromiseMs: Millis;
  /** Since this time, none of the voters that granted their vote has had a leader. */
  leaderlessSince: Millis;
}

export class Core {
  readonly config: RaftConfig;
  readonly log: RaftLog;
  readonly tracker: ProgressTracker;
  readonly promise: VotePromise;

  /** The latest time that any input carried. Never decreases. */
  now: Millis;
  timing: Timing;
  priority: number;
  eligibility: Eligibility = { eligible: true, reason: '' };

  role: Role = 'follower';
  term: Term;
  vote: NodeId | null;
  leader: NodeId | null = null;
  /**
   * When this node last led or heard from a leader. Initially this is the time of its start,
   * because it may have had a leader until just before then.
   */
  leaderSeenAt: Millis;
  promiseMaxMs: Millis;
  /**
   * The hard state (term, vote and so on) that is known to be on disk. Its `promiseMaxMs` is a
   * lower bound: while writes are pending, the disk may have a larger value.
   */
  durable: HardState;
  leadership: Leadership | null = null;
  campaign: Campaign | null = null;
  /**
   * The newest *release* that this node knows: a former leader's statement that it has given up the
   * VIP, which cancels the promises made to that leader. Every vote request carries it, so that a
   * voter that missed the release is free to vote. A release never expires.
   */
  release: Release | null = null;
  /**
   * The log indices of configuration changes that the core has handed out as committed, and that
   * its caller has not yet applied or rejected.
   */
  unappliedConfChanges: Index[] = [];
  /**
   * The index of the last snapshot received from a leader since this process started. That
   * snapshot's configuration already includes every change up to this index.
   */
  restoredIndex: Index = 0;

  messages: Message[] = [];
  afterAppend: Message[] = [];
  readStates: ReadState[] = [];
  failedReads: number[] = [];

  #timerFrom: Millis;
  #timerPromiseMs: Millis;
  #timerDraw: number;
  /**
   * If set, the election timer expires at this time instead of after its full timeout; see
   * `retryElectionIn`. A running promise or `#heldUntil` can still postpone the election.
   */
  #retryAt: Millis = Number.POSITIVE_INFINITY;
  #heldUntil: Millis = Number.NEGATIVE_INFINITY;

  constructor(config: RaftConfig, storage: LogReader, now: Millis) {
    assert(config.id !== '', 'a node needs an id');
    assert(
      config.clockDrift >= 0 && config.clockDrift < CLOCK_DRIFT_LIMIT,
      'the clock drift is out of bounds',
    );
    checkTiming(config.timing);
    const { hard } = storage.initialState();
    this.config = config;
    this.timing = config.timing;
    this.priority = config.priority;
    this.now = now;
    this.leaderSeenAt = now;
    this.log = new RaftLog(storage, hard.commit);
    // The node starts with the snapshot's configuration. Later configuration changes are not lost,
    // because all committed entries after the snapshot are applied again.
    this.tracker = new ProgressTracker(restore(storage.snapshot().meta.config), config);
    this.term = hard.term;
    this.vote = hard.vote;
    this.promiseMaxMs = hard.promiseMaxMs;
    this.durable = hard;
    this.promise = new VotePromise(now, hard.promiseMaxMs, config.clockDrift);
    assert(hard.term >= this.log.lastTerm(), 'the stored term is behind the stored log');
    this.#timerFrom = now;
    this.#timerPromiseMs = config.timing.promiseMs;
    this.#timerDraw = config.rng();
  }

  get id(): NodeId {
    return this.config.id;
  }

  /** Advances `now`. An older reading is ignored, because inputs may arrive out of order. */
  advanceTo(now: Millis): void {
    if (now > this.now) this.now = now;
  }

  setTiming(timing: Timing): void {
    checkTiming(timing);
    this.timing = timing;
  }

  // Durability.

  /** Whether the term, the vote and at least the current `promiseMaxMs` are on disk. */
  isHardStateDurable(): boolean {
    const { durable } = this;
    return (
      durable.term === this.term &&
      durable.vote === this.vote &&
      durable.promiseMaxMs >= this.promiseMaxMs
    );
  }

  /** Sends a reply that depends only on the hard state: a heartbeat ack, a vote or a refusal. */
  sendReply(message: Message): void {
    (this.isHardStateDurable() ? this.messages : this.afterAppend).push(message);
  }

  /** Sends a reply that also depends on the log. */
  sendLogReply(message: Message): void {
    const durable = this.isHardStateDurable() && this.log.unstable.isEmpty;
    (durable ? this.messages : this.afterAppend).push(message);
  }

  // Promises.

  /**
   * For how much longer this node must not vote: until its promise ends or, on a leader, until its
   * own lease ends (R1).
   */
  owedMs(): Millis {
    const lease = this.leadership?.lease.deadline ?? 0;
    return Math.max(this.promise.remaining(this.now), Math.ceil(lease - this.now), 0);
  }

  /** Records that a former leader has released the VIP (R8). */
  recordRelease(release: Release): void {
    this.promise.release(release);
    if (this.release === null || release.term >= this.release.term) this.release = release;
  }

  isReleased(term: Term, leader: NodeId): boolean {
    return this.release?.term === term && this.release.leader === leader;
  }

  // The election timer.

  /** Restarts the timer with new jitter, on a role change or after granting a vote. */
  restartElectionTimer(): void {
    this.#timerDraw = this.config.rng();
    // The timer's length normally follows the E of the last heartbeat. But a leader that is losing
    // its quorum asks for ever shorter promises (R9), so that value may be unusually short. A
    // restarted timer therefore waits at least the configured E.
    this.refreshElectionTimer(Math.max(this.#timerPromiseMs, this.timing.promiseMs));
  }

  /** Resets the timer on contact with the leader, to the leader's E if the message carried one. */
  refreshElectionTimer(promiseMs: Millis = this.#timerPromiseMs): void {
    this.#timerFrom = this.now;
    this.#timerPromiseMs = promiseMs;
    this.#retryAt = Number.POSITIVE_INFINITY;
  }

  /**
   * The standby thread has acknowledged heartbeats for this node, with a promise that ends at
   * `until`. The election timer is moved as if the main thread had received those heartbeats.
   */
  extendElectionTimer(until: Millis): void {
    if (until <= this.promise.until) return;
    this.#timerFrom = Math.max(this.#timerFrom, until - this.#timerPromiseMs);
  }

  /** Makes the timer expire within `delayMs`. */
  retryElectionIn(delayMs: Millis): void {
    this.#retryAt = Math.min(this.#retryAt, this.now + delayMs);
  }

  /**
   * Called when the leader has closed its connections, which means that its process has probably
   * died. This node must still wait for its promise to end before it campaigns. It normally waits a
   * random time beyond that, in which a delayed heartbeat could still arrive. None can arrive now,
   * so the random time is cut to the little that prevents split votes.
   */
  leaderDisconnected(): void {
    const timeout = this.#electionTimeout(Math.min(this.timing.jitterMs, RETRY_SPREAD_MS));
    this.retryElectionIn(this.#timerFrom + timeout - this.now);
  }

  #electionTimeout(jitterMs: Millis): Millis {
    return electionTimeout({
      promiseMs: this.#timerPromiseMs,
      jitterMs,
      draw: this.#timerDraw,
      eligible: this.eligibility.eligible,
      priority: this.priority,
    });
  }

  /** Postpones the election by `delayMs`. */
  holdElection(delayMs: Millis): void {
    this.#heldUntil = this.now + delayMs;
  }

  /** When this node will campaign unless a leader contacts it; Infinity if it may not. */
  electionDueAt(): Millis {
    if (!this.isPromotable()) return Number.POSITIVE_INFINITY;
    const unchallenged = this.role === 'follower' && this.tracker.isSoleVoter(this.id);
    const timeout = this.#electionTimeout(this.timing.jitterMs);
    const due = this.#timerFrom + (unchallenged ? 0 : timeout);
    return Math.max(Math.min(due, this.#retryAt), this.promise.until, this.#heldUntil);
  }

  /** Whether this node may be elected: a voter with no snapshot pending. */
  isPromotable(): boolean {
    return this.tracker.isVoter(this.id) && this.log.unstable.snapshot === null;
  }

  /** Whether a committed configuration change has not been applied yet. */
  hasUnappliedConfChange(): boolean {
    return (
      this.unappliedConfChanges.length > 0 ||
      this.log.hasUnappliedConfChange(this.config.maxMessageBytes)
    );
  }

  // Transitions common to all roles.

  adoptTerm(term: Term): void {
    assert(term > this.term, 'a term never falls');
    this.term = term;
    this.vote = null;
  }

  /** `leader` is null if unknown. */
  becomeFollower(term: Term, leader: NodeId | null): void {
    const previous = this.role;
    this.#resign();
    if (term !== this.term) this.adoptTerm(term);
    this.role = 'follower';
    this.leader = leader;
    this.campaign = null;
    this.tracker.resetVotes();
    if (previous !== 'follower') this.restartElectionTimer();
  }

  /**
   * Ends this node's leadership. No other leader may be elected while its lease runs, so it must
   * not vote until the lease ends. This is recorded as a promise to itself (R1). A lease that was
   * released needs no such promise.
   */
  #resign(): void {
    if (this.leadership === null) return;
    const { lease, reads } = this.leadership;
    this.leaderSeenAt = this.now;
    if (lease.deadline > 0) this.promise.make(lease.deadline, this.term, this.id);
    for (const context of reads.fail()) this.failedReads.push(context);
    // Drop unsent heartbeats. They would make followers promise not to vote, for the sake of a
    // leader that has already stepped down (R9).
    this.messages = this.messages.filter((message) => message.type !== 'heartbeat');
    this.leadership = null;
  }
}

function checkTiming(timing: Timing): void {
  assert(isPromiseInBounds(timing.promiseMs), 'the promise is out of bounds');
  assert(timing.heartbeatMs > 0, 'heartbeats need an interval');
  assert(timing.heartbeatMs < timing.promiseMs, 'heartbeats must be shorter than the promise');
  assert(timing.jitterMs >= 0, 'the election jitter is negative');
}
