/**
 * Decides when the responder's cached routes of a spread VIP expire. Clients reuse their ports, so
 * a route is valid only while this host sees every SYN. Without a quorum, another member can hold
 * the VIP for a while although its assignment stays the same.
 */
import type { NodeId } from '../../raft/types.ts';

export class RouteEpoch {
  #interruptions = 0;
  #wasHeld = false;
  #unheard: readonly NodeId[] = [];

  /** @param index the log index of the VIP's assignment */
  at(index: number): number {
    return index + this.#interruptions;
  }

  expire(): void {
    this.#interruptions++;
  }

  /**
   * Returns whether the epoch has changed.
   *
   * @param unheard the members that could adopt the VIP without this host noticing
   */
  observe(isHeld: boolean, unheard: readonly NodeId[]): boolean {
    const isInterrupted =
      (this.#wasHeld && !isHeld) || unheard.some((id) => !this.#unheard.includes(id));
    this.#wasHeld = isHeld;
    this.#unheard = unheard;
    if (isInterrupted) this.#interruptions++;
    return isInterrupted;
  }
}
