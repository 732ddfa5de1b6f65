/** Applies log entries in order, each exactly once, and passes membership changes on to Raft. */
import { assert } from '../../base/assert.ts';
import { OperatingError } from '../../base/errors.ts';
import type { ConfChange, Entry, MemberConfig, Snapshot, Term } from '../../raft/types.ts';
import type { SavedSnapshot } from '../operations.ts';
import { apply } from './apply.ts';
import { decodeCommand, decodeState, encodeState } from './codec.ts';
import { type CommandResult, confChangeOf } from './command.ts';
import { type ClusterState, emptyState } from './state.ts';

/**
 * The receiver of membership changes. It is normally the Raft core. When a stopped node's log is
 * read, it is a stub that does nothing.
 */
export interface ConfigTarget {
  applyConfChange(change: ConfChange): MemberConfig;
  rejectConfChange(): void;
}

/**
 * Raft changes several voters at once by way of a joint configuration. This is the change that ends
 * it, which the Raft core appends by itself.
 */
const leaveJoint: ConfChange = { mode: 'leave', changes: [] };

export class StateMachine {
  #state: ClusterState = emptyState;
  #config: MemberConfig;
  #index = 0;
  #term: Term = 0;

  constructor(snapshot: Snapshot) {
    this.#config = snapshot.meta.config;
    this.restore(snapshot);
  }

  get state(): ClusterState {
    return this.#state;
  }

  get config(): MemberConfig {
    return this.#config;
  }

  get appliedIndex(): number {
    return this.#index;
  }

  get appliedTerm(): Term {
    return this.#term;
  }

  /**
   * Replaces the state with the snapshot's. The index may be 0, which is that of the snapshot with
   * which a joining host starts (`joinerSnapshot`).
   */
  restore(snapshot: Snapshot): void {
    this.#state = snapshot.data.length === 0 ? emptyState : decodeState(snapshot.data);
    this.#config = snapshot.meta.config;
    this.#index = snapshot.meta.index;
    this.#term = snapshot.meta.term;
  }

  /**
   * Applies the next entry. Returns null for the core's own entries, which have no command.
   *
   * @throws OperatingError `entry-unknown` or `data-newer`, which must end the node.
   */
  apply(entry: Entry, target: ConfigTarget): CommandResult | null {
    assert(entry.index === this.#index + 1, `entry ${entry.index} follows ${this.#index}`);
    const result =
      entry.data.length === 0 ? this.#own(entry, target) : this.#command(entry, target);
    this.#index = entry.index;
    this.#term = entry.term;
    return result;
  }

  /**
   * The applied state, as a snapshot.
   *
   * @throws OperatingError `nothing-known` on a joiner that the leader has not reached yet
   */
  saved(): SavedSnapshot {
    const { appliedIndex: index, appliedTerm: term, state } = this;
    if (index > 0) return { index, term, state: encodeState(state) };
    throw new OperatingError({
      code: 'nothing-known',
      message: 'this node does not know the state of its cluster yet',
      hint: 'save it on another member',
    });
  }

  #own(entry: Entry, target: ConfigTarget): null {
    if (entry.type === 'conf-change') this.#config = target.applyConfChange(leaveJoint);
    return null;
  }

  #command(entry: Entry, target: ConfigTarget): CommandResult {
    const command = decodeCommand(entry.data);
    const change = confChangeOf(command);
    assert(
      (change !== null) === (entry.type === 'conf-change'),
      `entry ${entry.index} says ${command.type} as ${entry.type}`,
    );
    const { state, result } = apply(this.#state, command, entry.index);
    this.#state = state;
    if (change === null) return result;
    // A refused or repeated change must leave the configuration unchanged on every member.
    if (result.ok && result.changed) this.#config = target.applyConfChange(change);
    else target.rejectConfChange();
    return result;
  }
}

/** The state of an offline log: `snapshot` with the following entries applied. */
export function replay(snapshot: Snapshot, committed: readonly Entry[]): ClusterState {
  const machine = new StateMachine(snapshot);
  const noRaft: ConfigTarget = {
    applyConfChange: () => machine.config,
    rejectConfChange: () => undefined,
  };
  for (const entry of committed) machine.apply(entry, noRaft);
  return machine.state;
}
