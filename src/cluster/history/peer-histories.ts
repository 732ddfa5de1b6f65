/**
 * Compares the histories that other members report with this node's log (docs/design/rollback.md).
 * A deposed leader lacks their entries too. So a leader notifies a member only after a quorum has
 * confirmed its leadership, in a round that began after the report arrived.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { HistoryReport, Message } from '../../raft/message.ts';
import type { RaftStatus } from '../../raft/status.ts';
import type { LogReader, NodeId } from '../../raft/types.ts';
import { isSpeaker, withoutSpeakers } from '../state/roles.ts';
import { memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';
import { committedIndex, lacks } from './positions.ts';

/** Each confirmation costs a heartbeat round, whose replies would start the next one. */
const CONFIRM_PAUSE_MS: Millis = 50;
/** Outlasts the longest pause between two campaigns. */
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
  /** Its latest one. */
  readonly report: HistoryReport;
}

export class PeerHistories {
  readonly #deps: PeerHistoriesDeps;
  /** When each diverged member last showed that it is. */
  readonly #diverged = new Map<NodeId, DivergedPeer & { readonly at: Millis }>();
  /** The members whose version compares histories. */
  readonly #reporting = new Set<NodeId>();
  /** Diverged members that get no notice, because they could not weigh it. */
  readonly #spared = new Set<NodeId>();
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
    if (!differs || report.disputes !== undefined) this.#spared.delete(from);
    // Two committed logs can differ only after a rollback, whichever member leads.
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

  /** Heartbeats would keep such a member from electing another leader. It reports unasked. */
  withholds({ type, to }: Message): boolean {
    return type === 'heartbeat' && this.#spared.has(to);
  }

  /** The members that have recently reported another history. */
  diverged(): readonly DivergedPeer[] {
    const since = this.#deps.clock.now() - LISTED_MS;
    for (const [id, { at }] of this.#diverged) if (at < since) this.#diverged.delete(id);
    return [...this.#diverged.values()];
  }

  /**
   * This leader, and the members that can vote for no other. That includes its learners, which
   * may be voters in the other history, and those that are excluded.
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

  /** A speaker learns terms only from leaders, and no voter adopts its term. */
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
    // 0.10.0 obeys any notice, and only a speaker recovers from a wrong one.
    const obeysBlindly = report.disputes === undefined && !isSpeaker(memberById(view.state, to));
    if (obeysBlindly && backers.length === 1) {
      this.#spared.add(to);
      return;
    }
    this.#spared.delete(to);
    send({ type: 'divergence', from: view.selfId, to, term: view.term, report, backers });
  }
}
