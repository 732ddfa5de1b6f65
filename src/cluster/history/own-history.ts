/**
 * A member's side of the comparison of histories (docs/design/rollback.md): it reports its log with
 * every reply, keeps another history out of that log, and acts on a leader's notice. Pure.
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

/** A leader repeats a conflicting append, so a conflict that is not renewed has ended. */
const CONFLICT_MS: Millis = 2_000;

/** Why a member asks for no grant. */
export type Divergence =
  /** Its log contradicts the leader's messages, and no notice has arrived. */
  | 'suspected'
  /** A speaker has discarded its log, and receives the leader's. */
  | 'reloading'
  /** A speaker joined in a part of the history that the voters have lost. */
  | 'forgotten'
  /** Any other member keeps its log, and takes no part in Raft. */
  | 'excluded';

export interface OwnHistoryOptions {
  readonly selfId: NodeId;
  readonly isSpeaker?: boolean;
  /** An earlier agent was excluded with this log. */
  readonly isExcluded?: boolean;
}

export class OwnHistory {
  readonly isSpeaker: boolean;
  readonly disputes = new Disputes();
  readonly #selfId: NodeId;
  readonly #log: LogReader;
  #ending: 'forgotten' | 'excluded' | null;
  #conflict: { readonly from: NodeId; readonly index: Index; readonly until: Millis } | null = null;
  /** The leader counts on entries that this speaker no longer has. */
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

  /** The state from before a reload. It stays in effect, or the replay would drop every VIP. */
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

  /** A report that acknowledges nothing. The Raft core of every version ignores term 0. */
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

  /** Whether the notice is about the log as it is now, which a delayed one is not. */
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

  /** A voter that has lost acknowledged entries must stop, which the Raft core sees to. */
  #admitHeartbeat(heartbeat: Heartbeat): Heartbeat {
    if (this.#conflict?.from !== heartbeat.from) this.#conflict = null;
    this.#isIncomplete = this.isSpeaker && heartbeat.commit > this.#log.lastIndex();
    return this.#isIncomplete ? { ...heartbeat, commit: 0 } : heartbeat;
  }

  /** A leader before 0.10.0 would answer a rejection with the same append at once. */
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

  /** A conflict may lie in entries whose commit this member has not learned. */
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
