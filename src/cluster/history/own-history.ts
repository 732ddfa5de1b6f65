/**
 * A member's side of the check for rolled-back disks (docs/design/rollback.md). Two Raft logs that
 * contradict each other have different *histories*. The member describes its log in every reply,
 * and keeps entries of another history out of that log. It also tracks the effect of a *notice*, in
 * which a leader tells it that their histories differ. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import type {
  Append,
  DivergenceNotice,
  Heartbeat,
  HeartbeatReply,
  HistoryReport,
  Message,
} from '../../raft/message.ts';
import type { Index, LogReader, NodeId } from '../../raft/types.ts';
import type { ClusterState } from '../state/state.ts';
import { checksumsUpTo } from './checksums.ts';
import { Disputes } from './disputes.ts';
import { committedIndex, conflictIndex, positionAt, samePosition } from './positions.ts';

/**
 * How long a conflict between an append and this log is remembered. A leader repeats an append that
 * got no answer, so a conflict that has not recurred in this time has ended.
 */
const CONFLICT_MS: Millis = 2_000;

/**
 * What a member knows or has done about a contradiction between its log and the leader's. In each
 * of these states, the member asks the leader for no grant to hold Service VIPs.
 */
export type Divergence =
  /** Its log contradicts the leader's messages, and no notice has arrived. */
  | 'suspected'
  /** A speaker has discarded its log, and receives the leader's. */
  | 'reloading'
  /**
   * The voters do not know this speaker, because they were rolled back to a time before it joined.
   */
  | 'forgotten'
  /**
   * A voter, witness or learner has accepted a leader's notice that their histories differ. It
   * keeps its log, but takes no more part in Raft.
   */
  | 'excluded';

export interface OwnHistoryOptions {
  readonly selfId: NodeId;
  readonly isSpeaker?: boolean;
  /** Whether an earlier agent on this host was excluded from Raft, and left this log. */
  readonly isExcluded?: boolean;
}

export class OwnHistory {
  readonly isSpeaker: boolean;
  readonly disputes = new Disputes();
  readonly #selfId: NodeId;
  readonly #log: LogReader;
  #ending: 'forgotten' | 'excluded' | null;
  #conflict: { readonly from: NodeId; readonly index: Index; readonly until: Millis } | null = null;
  /**
   * Set if this speaker has lost entries that it had acknowledged, so that the leader wrongly
   * believes that it has them.
   */
  #isIncomplete = false;
  #reload: { readonly state: ClusterState; untilIndex: Index } | null = null;

  constructor(options: OwnHistoryOptions, log: LogReader) {
    this.isSpeaker = options.isSpeaker === true;
    this.#selfId = options.selfId;
    this.#log = log;
    this.#ending = options.isExcluded ? 'excluded' : null;
  }

  get divergence(): Divergence | undefined {
    if (this.#ending !== null) return this.#ending;
    if (this.#reload !== null) return 'reloading';
    return this.#conflict !== null || this.#isIncomplete ? 'suspected' : undefined;
  }

  /**
   * While a speaker reloads its log, the state from before the reload; otherwise null. That state
   * stays in effect meanwhile, because replaying the log from its start would drop every VIP.
   */
  get keptState(): ClusterState | null {
    return this.#reload?.state ?? null;
  }

  /** Adds what lets the receiver compare its log with this one. */
  annotate(message: Message): Message {
    switch (message.type) {
      case 'append':
        return { ...message, prevChecksums: checksumsUpTo(this.#log, message.prevIndex) };
      case 'heartbeat-reply':
      case 'append-reply':
      case 'vote-reply':
      case 'pre-vote-reply':
        return { ...message, history: this.#report(message.to) };
      default:
        return message;
    }
  }

  /**
   * A heartbeat reply that only describes this member's log, and acknowledges nothing. It has term
   * 0, so that the Raft core of every version ignores it.
   */
  bareReport(to: NodeId): HeartbeatReply {
    return {
      type: 'heartbeat-reply',
      from: this.#selfId,
      to,
      term: 0,
      round: 0,
      eligibility: { eligible: false, reason: '' },
      history: this.#report(to),
    };
  }

  /** The message as the Raft core may see it; null to drop it. */
  admit(message: Message, now: Millis): Message | null {
    if (message.term < this.#log.initialState().hard.term) return message;
    if (message.type === 'heartbeat') return this.#admitHeartbeat(message);
    return message.type === 'append' ? this.#admitAppend(message, now) : message;
  }

  /**
   * Whether the notice refers to this member's log as it is now. A delayed notice may refer to an
   * earlier state of the log.
   */
  isCurrent({ from, report }: DivergenceNotice): boolean {
    const own = this.#report(from);
    return report.term === own.term && samePosition(report.position, own.position);
  }

  end(ending: 'forgotten' | 'excluded'): void {
    this.#ending = ending;
  }

  beginReload(state: ClusterState): void {
    this.#reload = { state, untilIndex: Number.POSITIVE_INFINITY };
    this.disputes.clear();
    this.#conflict = null;
  }

  /** Returns whether the applied entries have ended a reload. */
  endsReload(appliedIndex: Index): boolean {
    if (this.#reload === null || appliedIndex < this.#reload.untilIndex) return false;
    this.#reload = null;
    return true;
  }

  expire(now: Millis): void {
    this.disputes.expire(now);
    if (this.#conflict !== null && now >= this.#conflict.until) this.#conflict = null;
  }

  /**
   * Checks whether a heartbeat's commit index lies beyond this log, which means that this member
   * has lost entries that it had acknowledged. The Raft core stops the agent when it sees such an
   * index, as it must on a voter. A speaker may continue, so on a speaker the index is hidden from
   * the core.
   */
  #admitHeartbeat(heartbeat: Heartbeat): Heartbeat {
    if (this.#conflict?.from !== heartbeat.from) this.#conflict = null;
    this.#isIncomplete = this.isSpeaker && heartbeat.commit > this.#log.lastIndex();
    return this.#isIncomplete ? { ...heartbeat, commit: 0 } : heartbeat;
  }

  /**
   * Drops an append that contradicts this log, without a reply. The leader learns of the
   * contradiction from the report in the next heartbeat's reply.
   */
  #admitAppend(append: Append, now: Millis): Append | null {
    if (this.#isIncomplete) return null;
    const index = conflictIndex(this.#log, append);
    if (index !== null) {
      this.#conflict = { from: append.from, index, until: now + CONFLICT_MS };
      return null;
    }
    if (this.#reload !== null)
      this.#reload.untilIndex = Math.min(this.#reload.untilIndex, append.commit);
    return append;
  }

  /**
   * Describes this log to a peer, for comparison with the peer's own. The description normally ends
   * at the commit index. But if a leader's append has contradicted an entry, it ends at that entry.
   * This member may not know yet that the entry is committed, and a description that ended earlier
   * would hide the conflict.
   */
  #report(to: NodeId): HistoryReport {
    const log = this.#log;
    const conflict = this.#conflict?.index ?? 0;
    const hasConflict = conflict >= log.firstIndex() && conflict <= log.lastIndex();
    return {
      position: positionAt(log, hasConflict ? conflict : committedIndex(log)),
      term: log.initialState().hard.term,
      isIncomplete: this.#isIncomplete,
      isExcluded: this.#ending === 'excluded',
      disputes: this.disputes.has(to),
    };
  }
}
