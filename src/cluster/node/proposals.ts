/**
 * Tracks each proposed command until it is applied. A command waits in a queue while Raft cannot
 * accept it, and is then tracked by its index in the log. The caller gets the command's result, or
 * an error if the outcome is unknown.
 */
import { unreachable } from '../../base/assert.ts';
import type { Clock, Timer } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { ProposeResult } from '../../raft/rawnode.ts';
import type { ConfChange, Index, NodeId, Term } from '../../raft/types.ts';
import { nodeStopped, noQuorum } from '../refusals.ts';
import { encodeCommand } from '../state/codec.ts';
import { type Command, type CommandResult, confChangeOf } from '../state/command.ts';

/** While this many proposals wait to be applied, further ones fail with `busy`. */
export const MAX_WAITING_PROPOSALS = 64;

/** The result of an applied command. */
export interface Proposed {
  readonly index: Index;
  /** False if the command changed nothing. */
  readonly changed: boolean;
}

export interface ProposalTarget {
  propose(data: Uint8Array): ProposeResult;
  proposeConfChange(change: ConfChange, data: Uint8Array): ProposeResult;
}

interface Proposal {
  readonly data: Uint8Array;
  readonly change: ConfChange | null;
  readonly resolve: (proposed: Proposed) => void;
  readonly reject: (error: OperatingError) => void;
  readonly timer: Timer;
  /** Its position in the log; null while it is queued. */
  entry: { readonly index: Index; readonly term: Term } | null;
}

export class Proposals {
  readonly #clock: Clock;
  readonly #notLeader: (leader: NodeId | null) => OperatingError;
  readonly #open = new Set<Proposal>();
  #made = 0;

  constructor(clock: Clock, notLeader: (leader: NodeId | null) => OperatingError) {
    this.#clock = clock;
    this.#notLeader = notLeader;
  }

  /** All proposals since the start, including failed ones. */
  get made(): number {
    return this.#made;
  }

  /**
   * Resolves when the command has been applied on this node.
   *
   * @throws OperatingError (as a rejection) not-leader, proposal-dropped, no-quorum, busy,
   *   node-stopped, or the command's own refusal.
   */
  add(command: Command, timeoutMs: number): Promise<Proposed> {
    if (this.#open.size >= MAX_WAITING_PROPOSALS) return Promise.reject(busy());
    this.#made += 1;
    return new Promise((resolve, reject) => {
      const proposal: Proposal = {
        data: encodeCommand(command),
        change: confChangeOf(command),
        resolve,
        reject,
        timer: this.#clock.after(timeoutMs, () => this.#drop(proposal, noQuorum(timeoutMs))),
        entry: null,
      };
      this.#open.add(proposal);
    });
  }

  /** Offers the queued proposals to Raft, which accepts one membership change at a time. */
  offer(target: ProposalTarget): void {
    for (const proposal of this.#open) {
      if (proposal.entry !== null) continue;
      const { change, data } = proposal;
      const result =
        change === null ? target.propose(data) : target.proposeConfChange(change, data);
      if (result.ok) proposal.entry = { index: result.index, term: result.term };
      else this.#refused(proposal, result);
    }
  }

  /**
   * Call when the entry at `index` was applied. `result` is null for an entry that Raft itself has
   * added, which carries no command.
   */
  applied(index: Index, term: Term, result: CommandResult | null): void {
    if (this.#open.size === 0) return;
    for (const proposal of this.#open) {
      if (proposal.entry?.index !== index) continue;
      if (proposal.entry.term !== term || result === null) this.#drop(proposal, dropped());
      else if (result.ok) this.#settle(proposal, () => proposal.resolve(result));
      else this.#drop(proposal, new OperatingError(result));
    }
  }

  /**
   * Call when a snapshot has replaced the log up to `index`. A snapshot does not show which
   * commands it includes, so the proposals up to that index fail with an unknown outcome.
   */
  skippedTo(index: Index): void {
    for (const proposal of this.#open) {
      if (proposal.entry !== null && proposal.entry.index <= index) {
        this.#drop(proposal, outcomeUnknown());
      }
    }
  }

  stop(): void {
    for (const proposal of this.#open) this.#drop(proposal, nodeStopped());
  }

  #refused(proposal: Proposal, result: Extract<ProposeResult, { ok: false }>): void {
    switch (result.reason) {
      case 'transferring':
      case 'too-much-uncommitted':
      case 'conf-change-pending':
      case 'not-ready':
        return;
      case 'not-leader':
        this.#drop(proposal, this.#notLeader(result.leader));
        return;
      case 'invalid-change':
        this.#drop(proposal, invalidChange(result.detail ?? 'it is not possible'));
        return;
      default:
        unreachable(result.reason);
    }
  }

  #drop(proposal: Proposal, error: OperatingError): void {
    this.#settle(proposal, () => proposal.reject(error));
  }

  #settle(proposal: Proposal, answer: () => void): void {
    if (!this.#open.delete(proposal)) return;
    proposal.timer.cancel();
    answer();
  }
}

function busy(): OperatingError {
  return new OperatingError({
    code: 'busy',
    message: `${MAX_WAITING_PROPOSALS} changes are waiting already`,
    hint: 'try again in a moment',
  });
}

function dropped(): OperatingError {
  return new OperatingError({
    code: 'proposal-dropped',
    message: 'the leadership changed before the change was committed; nothing was changed',
    hint: 'try again',
  });
}

function outcomeUnknown(): OperatingError {
  return new OperatingError({
    code: 'outcome-unknown',
    message: 'this node fell behind; the change may or may not have happened',
    hint: 'check with `holdfast get spec` or `holdfast status`, then retry if needed',
  });
}

function invalidChange(detail: string): OperatingError {
  return new OperatingError({
    code: 'invalid-change',
    message: `invalid membership change: ${detail}`,
    hint: 'see `holdfast member list`',
  });
}
