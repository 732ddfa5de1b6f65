/**
 * The memory that the main thread shares with the standby thread, which keeps the lease alive while
 * the main thread is busy (rule R15 of docs/design/lease.md). Each method is atomic.
 *
 * The standby thread acts under a mandate from the main thread. On a leader, the mandate permits it
 * to extend the lease. On a follower, it permits it to extend the promise not to vote for another
 * leader. A node is never both at once, so the one cell `until` holds whichever deadline applies.
 */
import { assert } from '../../base/assert.ts';
import type { Clock, Millis } from '../../base/clock.ts';

const Cell = { mandate: 0, until: 1, ownProofAt: 2, provenAt: 3, isFenceOpen: 4, rounds: 5 };
const LOCK_BYTES = 8;
const CELL_COUNT = Object.keys(Cell).length;
const BYTES = LOCK_BYTES + CELL_COUNT * Float64Array.BYTES_PER_ELEMENT;
const NO_MANDATE = 0;

/**
 * A thread gives up on the lock after `LOCK_TIMEOUTS` waits of this length. Many short waits are
 * used because a suspension of the whole process then costs only one of them. It would use up a
 * single long wait, and the thread would give up although the other thread is not stuck.
 */
const LOCK_WAIT_MS: Millis = 100;
const LOCK_TIMEOUTS = 50;

export interface SharedState {
  readonly until: Millis;
  /** When the main thread sent its newest round that a quorum acknowledged. */
  readonly ownProofAt: Millis;
  /** When either thread sent the newest round that a quorum acknowledged. */
  readonly provenAt: Millis;
}

export class SharedLease {
  readonly memory: SharedArrayBuffer;
  readonly #lock: Int32Array;
  readonly #cells: Float64Array;
  readonly #copy = new Float64Array(CELL_COUNT);

  constructor(memory = new SharedArrayBuffer(BYTES)) {
    this.memory = memory;
    this.#lock = new Int32Array(memory, 0, 1);
    this.#cells = new Float64Array(memory, LOCK_BYTES);
  }

  /** How many rounds of the standby thread have extended the lease. */
  rounds(): number {
    return this.#locked(() => this.#get(Cell.rounds));
  }

  /**
   * Copies the shared values. Nothing is allocated while the lock is held, because an allocation
   * can start a garbage collection, and the other thread would have to wait for that.
   */
  read(): SharedState {
    this.#acquire();
    this.#copy.set(this.#cells);
    this.unlock();
    return {
      until: this.#copy[Cell.until] ?? 0,
      ownProofAt: this.#copy[Cell.ownProofAt] ?? 0,
      provenAt: this.#copy[Cell.provenAt] ?? 0,
    };
  }

  /**
   * Releases the lock. This is public so that, if a thread dies while it holds the lock, the
   * surviving thread can release it.
   */
  unlock(): void {
    Atomics.store(this.#lock, 0, 0);
    Atomics.notify(this.#lock, 0);
  }

  /**
   * For the main thread: records the deadline that it has reached without the standby thread's
   * help. If the mandate is a new one, the times of the previous mandate are cleared.
   */
  publish(mandateId: number, until: Millis, provenAt: Millis): void {
    this.#locked(() => {
      if (this.#get(Cell.mandate) !== mandateId) this.#cells.fill(0, Cell.until, Cell.provenAt + 1);
      this.#cells[Cell.mandate] = mandateId;
      this.#raise(Cell.until, until);
      this.#raise(Cell.ownProofAt, provenAt);
      this.#raise(Cell.provenAt, provenAt);
    });
  }

  /** For the main thread: ends the mandate. What {@link read} returns is final from then on. */
  revoke(): void {
    this.#locked(() => {
      this.#cells[Cell.mandate] = NO_MANDATE;
    });
  }

  /** For the main thread. After a call with false, the standby thread leaves the fence alone. */
  setFenceOpen(isOpen: boolean): void {
    this.#locked(() => {
      this.#cells[Cell.isFenceOpen] = Number(isOpen);
    });
  }

  /** For the standby thread of a follower. Returns whether the promise has been made. */
  extendPromise(mandateId: number, clock: Clock, until: Millis): boolean {
    return this.#locked(() => this.#extend(mandateId, clock, until));
  }

  /** For the standby thread of a leader. Calls `renewFence` only while the fence is open. */
  extendLease(
    mandateId: number,
    clock: Clock,
    { until, provenAt }: Pick<SharedState, 'until' | 'provenAt'>,
    renewFence: (deadline: Millis) => void,
  ): void {
    this.#locked(() => {
      if (until <= this.#get(Cell.until) || !this.#extend(mandateId, clock, until)) return;
      this.#raise(Cell.provenAt, provenAt);
      this.#raise(Cell.rounds, this.#get(Cell.rounds) + 1);
      if (this.#get(Cell.isFenceOpen) === 1) renewFence(until);
    });
  }

  /**
   * Extends the deadline unless it has passed. The main thread may act on an expired deadline as
   * soon as it has seen it, so an extension must never revive one. The clock is therefore read
   * under the lock, where the main thread cannot look between the check and the extension.
   */
  #extend(mandateId: number, clock: Clock, until: Millis): boolean {
    if (this.#get(Cell.mandate) !== mandateId) return false;
    if (clock.now() >= this.#get(Cell.until)) return false;
    this.#raise(Cell.until, until);
    return true;
  }

  #get(cell: number): number {
    return this.#cells[cell] ?? 0;
  }

  #raise(cell: number, value: number): void {
    this.#cells[cell] = Math.max(this.#get(cell), value);
  }

  #acquire(): void {
    let timeouts = 0;
    while (Atomics.compareExchange(this.#lock, 0, 0, 1) !== 0) {
      if (Atomics.wait(this.#lock, 0, 1, LOCK_WAIT_MS) === 'timed-out') timeouts++;
      assert(timeouts < LOCK_TIMEOUTS, 'the other thread does not unlock the shared lease');
    }
  }

  #locked<T>(act: () => T): T {
    this.#acquire();
    try {
      return act();
    } finally {
      this.unlock();
    }
  }
}
