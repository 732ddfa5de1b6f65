/**
 * The leader allows one member at a time to stop its agent, which is that member's turn to stop
 * (handlers/stopping.ts). Here a voter remembers that it has the turn. Pure.
 */
import type { Millis } from '../../base/clock.ts';
import { mayHold } from '../membership/promotion.ts';
import { memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';

/** How long a turn lasts. If the voter has not stopped by then, the leader counts on it again. */
export const RESERVED_MS: Millis = 30_000;

export class OwnTurn {
  #untilMs: Millis | null = null;
  #wasDraining = false;

  get isActive(): boolean {
    return this.#untilMs !== null;
  }

  begin(now: Millis): void {
    this.#untilMs = now + RESERVED_MS;
  }

  /** Returns whether the turn has just ended. */
  expires(now: Millis): boolean {
    if (this.#untilMs === null || now < this.#untilMs) return false;
    this.#untilMs = null;
    return true;
  }

  /**
   * Ends the turn when the member stops being drained. `holdfast maintain` undrains a member when
   * its maintenance is over, so no stop is to be expected after that. Returns whether the turn has
   * just ended.
   */
  endsWithDrain(isDraining: boolean): boolean {
    const hasEnded = this.isActive && this.#wasDraining && !isDraining;
    this.#wasDraining = isDraining;
    if (hasEnded) this.#untilMs = null;
    return hasEnded;
  }
}

/** Whether the leader is a witness or drained, so that the VIP is down until it has a successor. */
export function leaderMustHandOver({ leader, state }: ClusterView): boolean {
  return leader !== null && !mayHold(memberById(state, leader));
}
