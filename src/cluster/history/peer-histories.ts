/**
 * Compares the Raft logs that other members describe in their replies with this node's log. If a
 * member has entries that the leader lacks, a disk may have been rolled back. The two then have
 * different *histories*, and the leader tells the member so in a *notice*
 * (docs/design/rollback.md).
 *
 * But a leader that has just been replaced also lacks such entries. So a leader sends a notice only
 * after a quorum has confirmed its leadership, in a heartbeat round that began after the member's
 * report arrived.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { HistoryReport, Message } from '../../raft/message.ts';
import type { RaftStatus } from '../../raft/status.ts';
import type { LogReader, NodeId } from '../../raft/types.ts';
import { isSpeaker, withoutSpeakers } from '../state/roles.ts';
import { memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';
import { committedIndex, lacks } from './positions.ts';

/**
 * The pause between two confirmations of the leadership. Each costs a heartbeat round, and without
 * a pause the replies in that round would start the next one.
 */
const CONFIRM_PAUSE_MS: Millis = 50;
/**
 * How long a member stays listed as having another history after its last report. A member without
 * a leader may report only when it stands for election, so this is longer than the longest pause
 * between two of its campaigns.
 */
const LISTED_MS: Millis = 12_000;

export interface PeerHistoriesDeps {
  readonly clock: Clock;
  readonly storage: LogReader;
  readonly view: () => ClusterView;
  /** See `ClusterNode.confirmBackers`. */
  readonly confirmBackers: () => Promise<readonly NodeId[]>;
  readonly send: (message: Message) => void;
}

export interface DivergedPeer {
  readonly id: NodeId;
  /** The member's latest report of its log. */
  readonly report: HistoryReport;
}

export class PeerHistories {
  readonly #deps: PeerHistoriesDeps;
  /** The members with another history, each with the time of the last report that showed it. */
  readonly #diverged = new Map<NodeId, DivergedPeer & { readonly at: Millis }>();
  /** The members that have sent a report of their log. */
  readonly #reporting = new Set<NodeId>();
  #unconfirmed = new Map<NodeId, HistoryReport>();
  #isConfirming = false;

  constructor(deps: PeerHistoriesDeps) {
    this.#deps = deps;
  }

  /** Returns whether the reply that carried the report may count as an ack or a vote. */
  check(from: NodeId, report: HistoryReport): boolean {
    const { clock, storage } = this.#deps;
    const view = this.#deps.view();
    const isMember = memberById(view.state, from) !== undefined;
    if (isMember) this.#reporting.add(from);
    const differs = report.isExcluded || this.#differs(from, report, view);
    // If the entry that differs is committed in both logs, a disk was certainly rolled back. An
    // ordinary change of leader cannot cause that, so this node need not be the leader to report
    // it.
    const { position } = report;
    const contradicts =
      differs && position.index <= committedIndex(storage) && lacks(storage, position);
    if (report.disputes || (isMember && (report.isExcluded || contradicts)))
      this.#diverged.set(from, { id: from, report, at: clock.now() });
    else if (!differs || report.isExcluded) this.#diverged.delete(from);

    const needsNotice = (differs || !isMember) && !view.state.removedIds.includes(from);
    if (needsNotice && view.role === 'leader' && !report.isExcluded) {
      this.#unconfirmed.set(from, report);
      void this.#confirm();
    }
    return !differs;
  }

  /** The members that have recently reported another history. */
  diverged(): readonly DivergedPeer[] {
    const since = this.#deps.clock.now() - LISTED_MS;
    for (const [id, { at }] of this.#diverged) if (at < since) this.#diverged.delete(id);
    return [...this.#diverged.values()];
  }

  /**
   * The members that a notice lists as this leader's supporters. These are the leader itself, and
   * the members that can vote for no rival leader: those that follow this leader, and those that
   * are excluded from Raft. Learners count too, because they may be voters in the rival's history.
   */
  backers({ id: selfId, peers }: RaftStatus): readonly NodeId[] {
    const following = peers.filter(
      ({ id, recentlyActive, isLearner }) =>
        recentlyActive && (!isLearner || this.#reporting.has(id)),
    );
    const excluded = this.diverged().filter(({ report }) => report.isExcluded);
    const ids = new Set([selfId, ...[...following, ...excluded].map(({ id }) => id)]);
    return withoutSpeakers(this.#deps.view().state.members)
      .map(({ id }) => id)
      .filter((id) => ids.has(id));
  }

  /**
   * Whether a report shows another history. Usually that means that this node's log lacks the
   * reported entries. A speaker also has another history if its term is higher than this node's: a
   * speaker learns terms only from leaders, so it must have followed a leader of the other history.
   * That case needs a notice too, because voters never adopt a speaker's term, and so would not
   * catch up with it.
   */
  #differs(from: NodeId, report: HistoryReport, { state, term }: ClusterView): boolean {
    if (report.term > term && isSpeaker(memberById(state, from))) return true;
    return lacks(this.#deps.storage, report.position);
  }

  async #confirm(): Promise<void> {
    if (this.#isConfirming || this.#unconfirmed.size === 0) return;
    const { clock, confirmBackers } = this.#deps;
    const reports = this.#unconfirmed;
    this.#unconfirmed = new Map();
    this.#isConfirming = true;
    const backers = await confirmBackers().catch(() => null);
    if (backers !== null) for (const [id, report] of reports) this.#notify(id, report, backers);
    clock.after(CONFIRM_PAUSE_MS, () => {
      this.#isConfirming = false;
      void this.#confirm();
    });
  }

  #notify(to: NodeId, report: HistoryReport, backers: readonly NodeId[]): void {
    const { clock, send } = this.#deps;
    const view = this.#deps.view();
    if (view.state.removedIds.includes(to)) return;
    const isMember = memberById(view.state, to) !== undefined;
    if (isMember && !this.#differs(to, report, view)) return;
    if (isMember) this.#diverged.set(to, { id: to, report, at: clock.now() });
    send({ type: 'divergence', from: view.selfId, to, term: view.term, report, backers });
  }
}
