/** A voter's memory of its turn to stop (handlers/stopping.ts). Pure. */
import type { Millis } from '../../base/clock.ts';
import { mayHold } from '../membership/promotion.ts';
import { memberById } from '../state/state.ts';
import type { ClusterView } from '../view.ts';

/** A voter that has not stopped by then counts again. */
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

  /** `maintain` undrains the member when it is done. Returns whether that has ended the turn. */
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
