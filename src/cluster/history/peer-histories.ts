/**
 * Compares the histories that other members report with this node's log (docs/design/rollback.md).
 * A deposed leader lacks their entries too. So a leader notifies a member only after a quorum has
 * confirmed its leadership, in a round that began after the report arrived.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import type { HistoryReport, Message } from '../../raft/message.ts';
import type { LogReader, NodeId } from '../../raft/types.ts';
import { isSpeaker } from '../state/roles.ts';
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
  /** Resolves if this node still leads, and has applied everything that was committed. */
  readonly confirmRead: () => Promise<unknown>;
  readonly send: (message: Message) => void;
}

export class PeerHistories {
  readonly #deps: PeerHistoriesDeps;
  /** When each diverged member last showed that it is. */
  readonly #divergedAt = new Map<NodeId, Millis>();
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
    const differs = report.isExcluded || this.#differs(from, report, view);
    // Two committed logs can differ only after a rollback, whichever member leads.
    const { position } = report;
    const contradicts =
      differs && position.index <= committedIndex(storage) && lacks(storage, position);
    if (!differs) this.#divergedAt.delete(from);
    else if (isMember && (report.isExcluded || contradicts))
      this.#divergedAt.set(from, clock.now());

    const needsNotice = (differs || !isMember) && !view.state.removedIds.includes(from);
    if (needsNotice && view.role === 'leader' && !report.isExcluded) {
      this.#unconfirmed.set(from, report);
      void this.#confirm();
    }
    return !differs;
  }

  /** The members that have recently reported another history. */
  divergedIds(): readonly NodeId[] {
    const since = this.#deps.clock.now() - LISTED_MS;
    for (const [id, at] of this.#divergedAt) if (at < since) this.#divergedAt.delete(id);
    return [...this.#divergedAt.keys()];
  }

  /** A speaker learns terms only from leaders, and no voter adopts its term. */
  #differs(from: NodeId, report: HistoryReport, { state, term }: ClusterView): boolean {
    if (report.term > term && isSpeaker(memberById(state, from))) return true;
    return lacks(this.#deps.storage, report.position);
  }

  async #confirm(): Promise<void> {
    if (this.#isConfirming || this.#unconfirmed.size === 0) return;
    const { clock, confirmRead } = this.#deps;
    const reports = this.#unconfirmed;
    this.#unconfirmed = new Map();
    this.#isConfirming = true;
    const isConfirmed = await confirmRead().then(
      () => true,
      () => false,
    );
    if (isConfirmed) for (const [id, report] of reports) this.#notify(id, report);
    clock.after(CONFIRM_PAUSE_MS, () => {
      this.#isConfirming = false;
      void this.#confirm();
    });
  }

  #notify(to: NodeId, report: HistoryReport): void {
    const { clock, send } = this.#deps;
    const view = this.#deps.view();
    if (view.state.removedIds.includes(to)) return;
    const isMember = memberById(view.state, to) !== undefined;
    if (isMember && !this.#differs(to, report, view)) return;
    if (isMember) this.#divergedAt.set(to, clock.now());
    send({ type: 'divergence', from: view.selfId, to, term: view.term, report });
  }
}
