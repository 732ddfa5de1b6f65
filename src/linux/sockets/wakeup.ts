/** Wakes a thread that is blocked in the kernel, through an eventfd. */
import { check, closeFd, eventCounter, readBytes, writeBytes } from '../libc.ts';

/** sys/eventfd.h: EFD_NONBLOCK | EFD_CLOEXEC */
const FLAGS = 0x800 | 0x80000;
const ONE = Uint8Array.of(1, 0, 0, 0, 0, 0, 0, 0);

/** The handles that another thread needs to use the same wakeup. */
export interface WakeupEnds {
  readonly fd: number;
  readonly rung: SharedArrayBuffer;
}

export class Wakeup {
  readonly ends: WakeupEnds;
  /** Set to 1 by {@link ring}, so that checking for a wakeup needs no system call. */
  readonly #rung: Int32Array;
  readonly #drain = new Uint8Array(8);

  /** @param ends the handles of an existing wakeup; omit to create a new one */
  constructor(ends?: WakeupEnds) {
    this.ends = ends ?? {
      fd: check(eventCounter(0, FLAGS), 'create an event counter'),
      rung: new SharedArrayBuffer(4),
    };
    this.#rung = new Int32Array(this.ends.rung);
  }

  /**
   * Wakes the waiting thread. It may be called from any thread. Several calls before that thread
   * looks count as one.
   */
  ring(): void {
    this.note();
    writeBytes(this.ends.fd, ONE, ONE.length);
  }

  /**
   * Sets the flag in shared memory that {@link wasSignaled} checks. Besides {@link ring}, a thread
   * calls this when it finds the eventfd readable. `wasSignaled` then reports the wakeup and
   * empties the eventfd, which it does only if the flag is set.
   */
  note(): void {
    Atomics.store(this.#rung, 0, 1);
  }

  /**
   * Whether {@link ring} has been called since the last call of this method. A sender posts its
   * message before it rings, so if the answer is true, the message can be read. If a ring happens
   * during this call, the next call reports it again.
   */
  wasSignaled(): boolean {
    if (Atomics.exchange(this.#rung, 0, 0) === 0) return false;
    readBytes(this.ends.fd, this.#drain, this.#drain.length);
    return true;
  }

  close(): void {
    closeFd(this.ends.fd);
  }
}
