/**
 * The interface of the Raft core: it takes inputs and returns a `Ready`, deterministically. Safety
 * depends on the driver processing each Ready in this order:
 *
 * 1. Apply `lease` to the VIP, so that a lost VIP is removed before any message is sent (rule R9).
 * 2. Start writing `hard`, `entries` and `snapshot` in one batch, synced if `mustSync`.
 * 3. Send `messages`.
 * 4. When that batch and all earlier ones are durable, send `afterAppend` and call `advance`.
 * 5. Apply `committed` in order, with `applyConfChange` or `rejectConfChange` for each
 *    configuration change.
 *
 * Step 5 may precede step 3 if `committed` contains no configuration change. `ready` may be called
 * again before `advance`; nothing is returned twice.
 *
 * The *driver* is the code that calls this class and does the I/O. A *promise* is a follower's
 * commitment to the leader not to vote for a time E after a heartbeat. The leader's lease rests on
 * these promises. The rules (R1, R2, …) are in docs/design/lease.md.
 */
import { assert } from '../base/assert.ts';
import type { ProposeResult, RaftConfig, ReadIndexResult, TransferResult } from './config.ts';
import { Core } from './core.ts';
import { adoptExtension, extensible } from './extension.ts';
import { idleLease, leaseView } from './leaseview.ts';
import { propose } from './log/proposal.ts';
import {
  flush,
  handleOwnAppend,
  handleSnapshotStatus,
  handleUnreachable,
} from './log/replication.ts';
import type { Extension } from './mandate.ts';
import {
  applyConfChange,
  maybeAutoLeave,
  proposeConfChange,
  rejectConfChange,
} from './membership/membership.ts';
import type { Message } from './message.ts';
import type { CoreObserver } from './observer.ts';
import { nextDeadline, step, tick } from './raft.ts';
import type { Ready } from './ready.ts';
import { mayCampaign, ownVoteDurable, startPreVote } from './roles/candidate.ts';
import { readIndex, startRound } from './roles/leader.ts';
import { releaseLease, transferLeader } from './roles/transfer.ts';
import { type RaftStatus, statusOf } from './status.ts';
import type {
  ConfChange,
  Eligibility,
  Entry,
  EntryId,
  HardState,
  Index,
  LeaseView,
  LogReader,
  MemberConfig,
  Millis,
  NodeId,
  Term,
  Timing,
} from './types.ts';

export type { ProposeResult, RaftConfig, ReadIndexResult, TransferResult } from './config.ts';
export type { ReadState } from './log/readonly.ts';
export type { Ready } from './ready.ts';
export type { PeerStatus, RaftStatus } from './status.ts';

export interface RawNodeConfig extends RaftConfig {
  readonly trace?: (core: Core) => CoreObserver;
}

/** A Ready's write that storage has not acknowledged yet. */
interface Batch {
  /**
   * The term when the write began. If the term has changed by the time the write completes, its
   * entries may have been replaced, so they are not marked as durable.
   */
  readonly term: Term;
  readonly hard: HardState | null;
  /** The last entry of the log when the write began. Null if the whole log was durable then. */
  readonly lastId: EntryId | null;
  readonly snapshotIndex: Index | null;
  /**
   * How many later Readys had nothing new to write, and so share this batch instead of adding their
   * own. There are many while the disk is stalled.
   */
  repeats: number;
}

export class RawNode {
  readonly #core: Core;
  readonly #tracer: CoreObserver | undefined;
  readonly #batches: Batch[] = [];
  /** The hard state and the lease view as the last Ready reported them. */
  #hard: HardState;
  #lease: LeaseView;

  /** Starts as a follower. Committed entries after the newest snapshot are applied again. */
  constructor(config: RawNodeConfig, storage: LogReader, now: Millis) {
    this.#core = new Core(config, storage, now);
    this.#hard = this.#core.durable;
    this.#lease = leaseView(this.#core, idleLease);
    this.#tracer = config.trace?.(this.#core);
  }

  /**
   * Returns the next of the stored entries that were committed before this start, or none. The
   * driver may apply these before its first Ready, as in step 5, because they are already durable.
   */
  replay(): readonly Entry[] {
    return this.#handOut();
  }

  /** Handles a message that the codec has validated. `now` must be read after its receipt. */
  step(now: Millis, message: Message): void {
    this.#advanceTo(now);
    this.#tracer?.received(message);
    step(this.#core, message);
    this.#tracer?.emitChanges();
  }

  /** Runs what is due: an election, a heartbeat round, a step-down or a transfer timeout. */
  tick(now: Millis): void {
    this.#advanceTo(now);
    tick(this.#core);
    this.#tracer?.emitChanges();
  }

  /** When `tick` is next due; Infinity if never. */
  nextDeadline(): Millis {
    return nextDeadline(this.#core);
  }

  get commitIndex(): Index {
    return this.#core.log.committed;
  }

  /** See `LeaderLease.provenAt`. Null unless this node is leader. */
  get provenAt(): Millis | null {
    return this.#core.leadership?.lease.provenAt ?? null;
  }

  /**
   * While the main thread is busy, the standby thread sends heartbeats in its place (rule R15).
   * This is when it sent its newest heartbeat that a quorum acknowledged.
   */
  get extendedAt(): Millis {
    return this.#core.leadership?.lease.extendedAt ?? Number.NEGATIVE_INFINITY;
  }

  /** Success means that the entry was appended, not that it will be committed. */
  propose(data: Uint8Array): ProposeResult {
    return propose(this.#core, 'normal', data);
  }

  /**
   * Proposes a configuration change. `data` is the driver's encoding of `change`, which the driver
   * decodes when it applies the entry. The driver will also see `conf-change` entries with empty
   * data. The core appends those itself, to end a joint configuration.
   */
  proposeConfChange(change: ConfChange, data: Uint8Array): ProposeResult {
    const result = proposeConfChange(this.#core, change, data);
    if (result.ok) this.#tracer?.confChangeProposed(change);
    return result;
  }

  /** Activates the change of the entry being applied, and returns the new configuration. */
  applyConfChange(now: Millis, change: ConfChange): MemberConfig {
    this.#advanceTo(now);
    const config = applyConfChange(this.#core, change);
    this.#tracer?.confChangeApplied();
    return config;
  }

  /** The state machine rejected the configuration change being applied. */
  rejectConfChange(): void {
    rejectConfChange(this.#core);
  }

  /**
   * Starts a leadership transfer (rule R8), which times out after E. Refused unless `to` is an
   * eligible, reachable voter and no membership change is pending. `lease.wantsRelease` signals
   * when to remove the VIP.
   */
  transferLeader(now: Millis, to: NodeId): TransferResult {
    this.#advanceTo(now);
    return transferLeader(this.#core, to);
  }

  /**
   * Call once the kernel has acknowledged the VIP's removal. Releases the lease for the rest of
   * this term and notifies all members. Without a transfer in progress, the node also steps down.
   */
  releaseLease(now: Millis): void {
    this.#advanceTo(now);
    releaseLease(this.#core);
  }

  /**
   * The lease or promise that the standby thread, which handles heartbeats while the main thread is
   * busy, may extend now (rule R15). Null if there is none.
   */
  extensible(): Extension | null {
    return extensible(this.#core);
  }

  /**
   * Merges into the lease or promise the time by which the standby thread has extended it. Every
   * input does that too. The driver must call this after it has revoked the thread's permission to
   * extend, so that the core does not miss the thread's last extension.
   */
  collectExtension(): void {
    this.#advanceTo(this.#core.now);
  }

  /** Requests a linearizable read. `context` is returned in `readStates` or `failedReads`. */
  readIndex(context: number): ReadIndexResult {
    return readIndex(this.#core, context);
  }

  /** Campaigns without waiting for the election timer, if it may. */
  campaign(now: Millis): void {
    this.#advanceTo(now);
    if (mayCampaign(this.#core)) startPreVote(this.#core);
  }

  /** The transport lost its connection to `id`, or dropped a message for it. */
  reportUnreachable(now: Millis, id: NodeId): void {
    const core = this.#core;
    this.#advanceTo(now);
    handleUnreachable(core, id);
    if (core.role === 'follower' && core.leader === id) core.leaderDisconnected();
  }

  /** The transport must report the outcome of every snapshot that it was given. */
  reportSnapshot(id: NodeId, ok: boolean): void {
    handleSnapshotStatus(this.#core, id, ok);
  }

  /** Becomes a follower without a leader. The term, the vote and every promise stay. */
  stepDown(now: Millis): void {
    this.#advanceTo(now);
    this.#core.becomeFollower(this.#core.term, null);
  }

  /**
   * Reports that the learner `id` has lost entries that it had acknowledged, so that the leader
   * sends them again.
   */
  reportLostEntries(id: NodeId): void {
    const { tracker, log } = this.#core;
    tracker.resetLearner(id, log.lastIndex());
  }

  /**
   * A leader uses the new timing from its next round. A running election timer keeps its length.
   */
  setTiming(timing: Timing): void {
    this.#core.setTiming(timing);
  }

  setPriority(priority: number): void {
    this.#core.priority = priority;
  }

  /** Whether this node may hold a VIP. Reported to the leader in each heartbeat ack. */
  setEligibility(eligibility: Eligibility): void {
    this.#core.eligibility = eligibility;
  }

  hasReady(): boolean {
    const core = this.#core;
    const { leadership, log } = core;
    return (
      core.messages.length > 0 ||
      core.afterAppend.length > 0 ||
      core.readStates.length > 0 ||
      core.failedReads.length > 0 ||
      log.unstable.hasNext ||
      log.hasNextCommitted ||
      this.#nextHard() !== null ||
      (leadership !== null && (leadership.flushDue || leadership.reads.wantsRound)) ||
      leaseView(core, this.#lease) !== this.#lease
    );
  }

  /** Takes all pending work. Every Ready must be advanced, in order. */
  ready(now: Millis): Ready {
    const core = this.#core;
    this.#advanceTo(now);
    if (core.leadership?.reads.wantsRound) startRound(core, core.leadership);
    if (core.leadership?.flushDue) flush(core, core.leadership);
    this.#lease = leaseView(core, this.#lease);
    this.#tracer?.emitChanges();

    const { unstable } = core.log;
    const entries = unstable.nextEntries();
    const snapshot = unstable.nextSnapshot();
    const hard = this.#nextHard();
    const mustSync = entries.length > 0 || snapshot !== null || this.#mustSync(hard);
    if (hard !== null) this.#hard = hard;
    this.#trackBatch({
      term: core.term,
      hard,
      lastId: unstable.length > 0 ? core.log.lastId() : null,
      snapshotIndex: snapshot?.meta.index ?? null,
      repeats: 0,
    });
    this.#updateDurable(core.durable);
    unstable.acceptInProgress();
    if (snapshot !== null) core.log.handOutTo(snapshot.meta.index);

    const ready: Ready = {
      ...(hard === null ? {} : { hard }),
      entries,
      ...(snapshot === null ? {} : { snapshot }),
      mustSync,
      messages: core.messages,
      afterAppend: core.afterAppend,
      committed: this.#handOut(),
      readStates: core.readStates,
      failedReads: core.failedReads,
      lease: this.#lease,
    };
    this.#tracer?.ready(ready);
    core.messages = [];
    core.afterAppend = [];
    core.readStates = [];
    core.failedReads = [];
    maybeAutoLeave(core);
    return ready;
  }

  /** Reports that the oldest outstanding Ready is durable. */
  advance(now: Millis): void {
    const core = this.#core;
    this.#advanceTo(now);
    const batch = this.#batches[0];
    assert(batch !== undefined, 'more Readys advanced than handed out');
    if (batch.repeats > 0) batch.repeats -= 1;
    else this.#batches.shift();
    if (batch.hard !== null) this.#updateDurable(batch.hard);
    // If the term has changed during this write, a new leader may have overwritten its entries, and
    // a later leader may have put the same entries back. The log in memory would then match this
    // batch, while a later write is still replacing the entries on disk. So this batch marks no
    // entries as durable. The later write will do that when it completes.
    const current = batch.term === core.term;
    if (current && batch.lastId !== null) core.log.unstable.stableTo(batch.lastId);
    if (batch.snapshotIndex !== null) this.#snapshotDurable(batch.snapshotIndex);
    if (core.durable.term === core.term && core.durable.vote === core.id) ownVoteDurable(core);
    if (core.leadership !== null && current) {
      handleOwnAppend(core, core.leadership, core.log.stableIndex);
    }
    this.#tracer?.emitChanges();
  }

  status(now: Millis): RaftStatus {
    this.#advanceTo(now);
    return statusOf(this.#core);
  }

  #advanceTo(now: Millis): void {
    const core = this.#core;
    core.advanceTo(now);
    const extension = core.config.extension?.() ?? null;
    if (extension !== null) adoptExtension(core, extension);
  }

  #trackBatch(batch: Batch): void {
    const newest = this.#batches.at(-1);
    const repeats =
      newest !== undefined &&
      batch.hard === null &&
      batch.snapshotIndex === null &&
      newest.hard === null &&
      newest.snapshotIndex === null &&
      newest.term === batch.term &&
      newest.lastId?.index === batch.lastId?.index &&
      newest.lastId?.term === batch.lastId?.term;
    if (repeats) newest.repeats += 1;
    else this.#batches.push(batch);
  }

  /**
   * Records which hard state is on disk. `known` has been written, but a pending write may already
   * have replaced it, perhaps with a lower `promiseMaxMs`. The node must not promise more than the
   * disk has, so it assumes the lowest value among `known` and all pending writes.
   */
  #updateDurable(known: HardState): void {
    const pending = this.#batches.map(({ hard }) => hard?.promiseMaxMs ?? known.promiseMaxMs);
    const promiseMaxMs = Math.min(known.promiseMaxMs, ...pending);
    this.#core.durable = { ...known, promiseMaxMs };
  }

  #snapshotDurable(index: Index): void {
    const core = this.#core;
    core.log.unstable.stableSnapshotTo(index);
    core.unappliedConfChanges = core.unappliedConfChanges.filter((at) => at > index);
  }

  #handOut(): readonly Entry[] {
    const core = this.#core;
    const committed = core.log.nextCommitted(core.config.maxMessageBytes);
    const last = committed.at(-1);
    if (last === undefined) return committed;
    core.log.handOutTo(last.index);
    let bytes = 0;
    for (const entry of committed) {
      bytes += entry.data.length;
      if (entry.type === 'conf-change') core.unappliedConfChanges.push(entry.index);
    }
    const { leadership } = core;
    if (leadership !== null) {
      leadership.uncommittedBytes = Math.max(0, leadership.uncommittedBytes - bytes);
    }
    return committed;
  }

  #nextHard(): HardState | null {
    const { term, vote, promiseMaxMs, log } = this.#core;
    const last = this.#hard;
    const unchanged =
      last.term === term &&
      last.vote === vote &&
      last.commit === log.committed &&
      last.promiseMaxMs === promiseMaxMs;
    return unchanged ? null : { term, vote, commit: log.committed, promiseMaxMs };
  }

  #mustSync(hard: HardState | null): boolean {
    const last = this.#hard;
    const { log, config } = this.#core;
    if (hard === null) return false;
    // A new commit index normally needs no sync, but one that commits a membership change does. A
    // node that forgot it in a crash would wait for the votes of members that have left.
    if (hard.commit > last.commit && log.hasUnappliedConfChange(config.maxMessageBytes))
      return true;
    // A write that only lowers `promiseMaxMs` needs no sync. If it is lost, the node only waits
    // longer after a restart.
    return (
      hard.term !== last.term || hard.vote !== last.vote || hard.promiseMaxMs > last.promiseMaxMs
    );
  }
}
