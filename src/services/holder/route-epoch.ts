/**
 * Decides when the kernel must forget where it has sent the connections of a spread VIP.
 *
 * The holder's kernel caches, for each connection, the node that serves it. Such a cache entry is
 * called a *route*, and is valid only in the *epoch* in which it was made. Suppose that the holder
 * n1 has sent a client's connection to n3, and that the VIP then spends a while on n2. The client
 * may reuse its port for a new connection, which n2 sends to n4. When the VIP is back on n1, the
 * old route would send that connection to n3, which resets it.
 *
 * So the epoch changes whenever this host may have missed a SYN. A new assignment of the VIP shows
 * that. But without a quorum, another member can take the VIP over while the assignment stays the
 * same, so this class also counts such *interruptions*.
 */
import type { NodeId } from '../../raft/types.ts';

export class RouteEpoch {
  #interruptions = 0;
  #wasHeld = false;
  #unheard: readonly NodeId[] = [];

  /**
   * The current epoch.
   *
   * @param index the log index of the VIP's assignment
   */
  at(index: number): number {
    return index + this.#interruptions;
  }

  expire(): void {
    this.#interruptions++;
  }

  /**
   * Call in each round. Counts an interruption if this host has stopped holding the VIP, or has
   * lost contact with one more member. Returns whether the epoch has changed.
   *
   * @param unheard the members that this host does not hear, and that could therefore take the VIP
   *   over unnoticed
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
