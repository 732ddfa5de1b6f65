/**
 * Checks each message before the Raft core sees it, because the core assumes that no disk was ever
 * rolled back. After a rollback, two members' logs can contradict each other: they have different
 * *histories*. This check drops the messages that come from another history. It also carries out a
 * *notice*, in which a leader tells this member that their histories differ. See
 * docs/design/rollback.md.
 */
import type { Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { DivergenceNotice, Message, MessageType } from '../../raft/message.ts';
import { emptyConfig, type Index, type NodeId, type Snapshot } from '../../raft/types.ts';
import { encodeState } from '../state/codec.ts';
import { isSpeaker, votes, withoutSpeakers } from '../state/roles.ts';
import { type ClusterState, emptyState, memberById, memberName } from '../state/state.ts';
import { OwnHistory, type OwnHistoryOptions } from './own-history.ts';
import { PeerHistories, type PeerHistoriesDeps } from './peer-histories.ts';

/**
 * How often a member without a leader reports its log to the voters unasked. This is longer than an
 * election usually takes.
 */
const REPORT_EVERY_MS: Millis = 2_000;

const leaderTypes: ReadonlySet<MessageType> = new Set([
  'heartbeat',
  'append',
  'snapshot',
  'timeout-now',
  'lease-release',
]);

export interface HistoryCheckDeps extends PeerHistoriesDeps {
  readonly log: Logger;
  /** Replaces this node's whole log and its term. Returns false while a write is outstanding. */
  readonly replaceLog: (snapshot: Snapshot) => boolean;
  /** Makes this leader forget what a speaker has acknowledged. */
  readonly resetProgress: (id: NodeId) => void;
  /** Ends this node's leadership or campaign, and makes it forget its leader. */
  readonly stepDown: () => void;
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
    const { send, view, resetProgress } = this.#deps;
    const { type, from } = message;
    if (this.isExcluded) {
      if (type === 'heartbeat' || type === 'pre-vote') send(this.own.bareReport(from));
      return null;
    }
    if (type === 'divergence') {
      if (this.own.isCurrent(message)) this.#follow(message);
      return null;
    }
    if (leaderTypes.has(type)) return this.#admitFromLeader(message);
    const report = 'history' in message ? message.history : undefined;
    if (report === undefined) return message;
    if (!this.peers.check(from, report)) {
      // A reply from another history must not count as an acknowledgment or a vote. But a refused
      // vote, or a reply with a higher term, is passed on. This node may simply have been replaced
      // as leader, in which case it lacks the sender's newest entries just as it would after a
      // rollback. It must then see the refusal, so that it steps down at once.
      const isRefusal = 'granted' in message ? !message.granted : message.term > view().term;
      return isRefusal ? message : null;
    }
    if (message.term === 0) return null;
    if (report.isIncomplete && isSpeaker(memberById(view().state, from))) resetProgress(from);
    return message;
  }

  /**
   * Call periodically. A member without a leader reports its log to the voters unasked. The voters
   * may have been restored from a backup made before this member joined, and their leader would
   * then never contact it. Speakers need not report: such voters refuse an unknown speaker's
   * connection, and the speaker learns of the rollback from that refusal.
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

  #admitFromLeader(message: Message): Message | null {
    const { send, view, stepDown, storage } = this.#deps;
    const { state, term, role, leader, quorum, atMs } = view();
    const { type, from } = message;
    const hasLostEntries =
      type === 'heartbeat' && message.term >= term && message.commit > storage.lastIndex();
    // This member has lost entries that it had acknowledged, so its disk was rolled back. Normally
    // its agent would exit (rule H7). But here the restored state is so old that it does not list
    // this leader as a voter. A restarted agent could then win an election among the voters of that
    // old state, before this leader has reconnected. So the member is excluded from Raft instead,
    // which outlasts a restart.
    if (hasLostEntries && !this.own.isSpeaker && !isVoterIn(state, from)) {
      this.#exclude(from, storage.lastIndex());
      return null;
    }
    const isSecondLeader = message.term === term && leader !== null && leader !== from;
    if (this.own.disputes.isMinority(from) || (isSecondLeader && (quorum || role === 'leader'))) {
      if (type === 'heartbeat') send(this.own.bareReport(from));
      return null;
    }
    if (isSecondLeader) stepDown();
    return this.own.admit(message, atMs);
  }

  #follow({ from, term, report, backers = [] }: DivergenceNotice): void {
    const { log, replaceLog, stepDown } = this.#deps;
    const { own } = this;
    const view = this.#deps.view();
    const { index } = report.position;
    if (!own.disputes.accepts({ from, backers }, view)) {
      // This member does not obey the notice. It may itself be a leader, in the same term as the
      // sender. If neither side outnumbers the other, both would then lead for ever, because only a
      // higher term ends a leadership. So this member steps down.
      const isTied = term === view.term && !own.disputes.isMinority(from);
      if (isTied && view.role === 'leader') stepDown();
    } else if (!own.isSpeaker) {
      this.#exclude(from, index);
    } else if (replaceLog(peersOnly(view.state))) {
      own.beginReload(view.state);
      log.warn('node.log-discarded', { leader: memberName(view.state, from), index });
    }
  }

  #exclude(leader: NodeId, index: Index): void {
    const { log, view, onExcluded } = this.#deps;
    // An excluded member takes no more part in Raft, so it steps down first. As a leader it must
    // release the VIP, and as a candidate it could still be elected by a vote that is on its way.
    this.#deps.stepDown();
    this.own.end('excluded');
    log.error('node.diverged', { leader: memberName(view().state, leader), index });
    onExcluded?.();
  }
}

function isVoterIn({ members }: ClusterState, id: NodeId): boolean {
  return members.some((member) => member.id === id && votes(member));
}

/**
 * The snapshot with which a speaker replaces its log before it reloads the leader's. Like the state
 * of a host that has just joined, it has only the cluster's identity and the members other than
 * speakers. If the agent crashes during the reload, the next agent thus finds no outdated
 * assignment of a VIP to this speaker.
 */
function peersOnly({ clusterId, clusterName, members }: ClusterState): Snapshot {
  return {
    meta: { index: 0, term: 0, config: emptyConfig },
    data: encodeState({ ...emptyState, clusterId, clusterName, members: withoutSpeakers(members) }),
  };
}
