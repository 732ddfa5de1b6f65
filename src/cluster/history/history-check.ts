/**
 * Stands between the transport and the Raft core, which assumes that no disk was rolled back. It
 * drops what comes from another history, and carries out a leader's notice of that.
 */
import type { Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { DivergenceNotice, Message } from '../../raft/message.ts';
import { emptyConfig, type NodeId, type Snapshot } from '../../raft/types.ts';
import { encodeState } from '../state/codec.ts';
import { isSpeaker, votes, withoutSpeakers } from '../state/roles.ts';
import { type ClusterState, emptyState, memberById } from '../state/state.ts';
import { OwnHistory, type OwnHistoryOptions } from './own-history.ts';
import { PeerHistories, type PeerHistoriesDeps } from './peer-histories.ts';

/** Longer than an election usually takes. */
const REPORT_EVERY_MS: Millis = 2_000;

export interface HistoryCheckDeps extends PeerHistoriesDeps {
  readonly log: Logger;
  /** Replaces this node's whole log and its term. False while a write is outstanding. */
  readonly replaceLog: (snapshot: Snapshot) => boolean;
  /** Makes this leader forget what a speaker has acknowledged. */
  readonly resetProgress: (id: NodeId) => void;
  readonly onExcluded?: (() => void) | undefined;
}

export class HistoryCheck {
  readonly own: OwnHistory;
  readonly peers: PeerHistories;
  readonly #deps: HistoryCheckDeps;
  #reportAt: Millis;

  constructor(options: OwnHistoryOptions, deps: HistoryCheckDeps) {
    this.own = new OwnHistory(options, deps.storage);
    this.peers = new PeerHistories(deps);
    this.#deps = deps;
    this.#reportAt = deps.clock.now() + REPORT_EVERY_MS;
  }

  get isExcluded(): boolean {
    return this.own.divergence === 'excluded';
  }

  /** The message as the Raft core may see it; null to drop it. */
  admit(message: Message): Message | null {
    const { clock, send, view, resetProgress } = this.#deps;
    const { type, from } = message;
    if (this.isExcluded) {
      if (type === 'heartbeat' || type === 'pre-vote') send(this.own.bareReport(from));
      return null;
    }
    if (type === 'divergence') {
      if (this.own.isCurrent(message)) this.#follow(message);
      return null;
    }
    const report = 'history' in message ? message.history : undefined;
    if (report === undefined) return this.own.admit(message, clock.now());
    if (!this.peers.check(from, report)) {
      // A leader must step down at once if it was deposed, and cannot tell that from a rollback.
      const isRefusal = 'granted' in message ? !message.granted : message.term > view().term;
      return isRefusal ? message : null;
    }
    if (message.term === 0) return null;
    if (report.isIncomplete && isSpeaker(memberById(view().state, from))) resetProgress(from);
    return message;
  }

  /**
   * Call periodically. No leader contacts a member whose admission the voters have lost, so it
   * reports unasked. Such a speaker cannot connect, and gets its notice with the refusal.
   */
  tick(): void {
    const { state, selfId, quorum, atMs } = this.#deps.view();
    this.own.expire(atMs);
    if (!quorum && atMs < this.#reportAt) return;
    this.#reportAt = atMs + REPORT_EVERY_MS;
    const self = memberById(state, selfId);
    if (quorum || self === undefined || isSpeaker(self) || this.isExcluded) return;
    for (const { id } of state.members.filter((it) => it !== self && votes(it)))
      this.#deps.send(this.own.bareReport(id));
  }

  #follow({ from, report }: DivergenceNotice): void {
    const { log, view, replaceLog, onExcluded } = this.#deps;
    const { state, role, quorum, leader } = view();
    const facts = { leader: memberById(state, from)?.name ?? from, index: report.position.index };
    // A candidate's pending vote could still elect it.
    if (role === 'leader' || role === 'candidate') return;
    // A voter that was restored to when it was the only one is its own quorum.
    if (quorum && leader !== from) return;
    if (!this.own.isSpeaker) {
      this.own.end('excluded');
      log.error('node.diverged', facts);
      onExcluded?.();
    } else if (replaceLog(peersOnly(state))) {
      this.own.beginReload(state);
      log.warn('node.log-discarded', facts);
    }
  }
}

/** Like a joiner's first snapshot, so that a crash during the reload leaves no assignment. */
function peersOnly({ clusterId, clusterName, members }: ClusterState): Snapshot {
  return {
    meta: { index: 0, term: 0, config: emptyConfig },
    data: encodeState({ ...emptyState, clusterId, clusterName, members: withoutSpeakers(members) }),
  };
}
