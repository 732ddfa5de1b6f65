/**
 * ReadIndex: a read is served at its recorded commit index, once a quorum has acknowledged a
 * heartbeat round that began after the read arrived (Raft dissertation, section 6.4). Reads that
 * arrive during a round share the next one.
 *
 * Invariant: `#sent` is ordered by round.
 */
import type { Index } from '../types.ts';

/** A read that may be served once the state machine has applied `index`. */
export interface ReadState {
  readonly context: number;
  readonly index: Index;
}

/** While this many reads wait, further ones are refused, and the caller must retry. */
export const MAX_WAITING_READS = 4_096;

interface SentRead extends ReadState {
  readonly round: number;
}

export class ReadQueue {
  #waiting: ReadState[] = [];
  #sent: SentRead[] = [];

  get full(): boolean {
    return this.#waiting.length + this.#sent.length >= MAX_WAITING_READS;
  }

  /** Whether a read needs a new round. */
  get wantsRound(): boolean {
    return this.#waiting.length > 0 && this.#sent.length === 0;
  }

  add(context: number, index: Index): void {
    this.#waiting.push({ context, index });
  }

  /**
   * Assigns all waiting reads to a round that has just started. A quorum's ack of it confirms them.
   */
  roundStarted(round: number): void {
    for (const read of this.#waiting) this.#sent.push({ ...read, round });
    this.#waiting = [];
  }

  /** Removes and returns the reads that a quorum's ack of `round` confirms. */
  acknowledged(round: number): ReadState[] {
    let done = 0;
    while ((this.#sent[done]?.round ?? Number.POSITIVE_INFINITY) <= round) done += 1;
    if (done === 0) return [];
    return this.#sent.splice(0, done).map(({ context, index }) => ({ context, index }));
  }

  /** On loss of leadership: removes all reads and returns their contexts. */
  fail(): number[] {
    const failed = [...this.#sent, ...this.#waiting].map((read) => read.context);
    this.#sent = [];
    this.#waiting = [];
    return failed;
  }
}
