/**
 * The Raft core hands out its work in batches (Readys), and must be told in the same order when
 * each is on disk. This is the queue of the batches that it has not been told about, oldest first.
 */
import type { Millis } from '../../base/clock.ts';
import type { Message } from '../../raft/message.ts';
import type { Snapshot } from '../../raft/types.ts';

export interface Outstanding {
  /** Whether it appends log entries. */
  readonly appends: boolean;
  readonly afterAppend: readonly Message[];
  readonly snapshot: Snapshot | undefined;
  readonly since: Millis;
  /**
   * Consecutive Readys that need no write share one item of the queue. This counts the Readys that
   * the item stands for, besides the first.
   */
  repeats: number;
  durable: boolean;
}

export class OutstandingWrites {
  readonly #outstanding: Outstanding[] = [];

  add(outstanding: Outstanding): void {
    const newest = this.#outstanding.at(-1);
    // Heartbeats keep producing Readys while the disk is stalled. Those are merged into one item,
    // so that the queue does not grow without bound.
    if (newest !== undefined && isEmpty(newest) && isEmpty(outstanding)) newest.repeats++;
    else this.#outstanding.push(outstanding);
  }

  /** Removes and returns the oldest, if it is durable. */
  take(): Outstanding | null {
    return this.#outstanding[0]?.durable ? (this.#outstanding.shift() ?? null) : null;
  }

  /** The number of pending writes that contain log entries. */
  appends(): number {
    return this.#outstanding.filter(({ appends, durable }) => appends && !durable).length;
  }

  oldestAt(): Millis | null {
    return this.#outstanding[0]?.since ?? null;
  }
}

/** Whether a Ready has no work of its own, and only waits for the Readys before it. */
function isEmpty({ appends, afterAppend, snapshot, durable }: Outstanding): boolean {
  return durable && !appends && afterAppend.length === 0 && snapshot === undefined;
}
