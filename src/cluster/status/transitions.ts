/** The latest leader changes that this node observed, with their times and reasons. */
import type { Clock } from '../../base/clock.ts';
import type { NodeId, Term } from '../../raft/types.ts';
import { memberName } from '../state/state.ts';
import type { ClusterView } from '../view.ts';

export const MAX_TRANSITIONS = 32;

/**
 * If a new leader is elected within this time after the old one was lost, the loss and the election
 * are recorded as one transition.
 */
const ELECTION_MS = 2_000;

export interface Transition {
  readonly atWallMs: number;
  readonly term: Term;
  /** Member names at the time; null for no leader. */
  readonly from: string | null;
  readonly to: string | null;
  readonly reason: string;
}

export class Transitions {
  readonly #clock: Clock;
  #newestFirst: readonly Transition[] = [];
  #leader: NodeId | null = null;
  #name: string | null = null;
  /** The last known leader and term. Kept while there is no leader. */
  #leadership: string | null = null;
  #elections = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  saw(view: ClusterView): void {
    const { leader, state, term } = view;
    this.#count(leader, term);
    if (leader === this.#leader) return;
    const atWallMs = this.#clock.wallNow();
    const to = leader === null ? null : memberName(state, leader);
    const reason = to === null ? 'lost contact with the leader' : `elected in term ${term}`;
    this.#add({ atWallMs, term, from: this.#name, to, reason });
    this.#leader = leader;
    this.#name = to;
  }

  /** Includes a leader's re-election in a new term. */
  leaderChanges(): number {
    return this.#elections;
  }

  #count(leader: NodeId | null, term: Term): void {
    if (leader === null) return;
    const leadership = `${leader} ${term}`;
    if (this.#leadership !== null && this.#leadership !== leadership) this.#elections++;
    this.#leadership = leadership;
  }

  /** Merges a quick election with the preceding loss of the leader. */
  #add(transition: Transition): void {
    const [newest, ...older] = this.#newestFirst;
    const gap = newest?.to === null && transition.atWallMs - newest.atWallMs <= ELECTION_MS;
    const whole = gap ? { ...transition, from: newest.from } : transition;
    const before = gap ? older : this.#newestFirst;
    const kept = whole.from === whole.to ? before : [whole, ...before];
    this.#newestFirst = kept.slice(0, MAX_TRANSITIONS);
  }

  list(): readonly Transition[] {
    return this.#newestFirst;
  }
}
