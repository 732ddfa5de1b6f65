/** Publishes a deadline to eBPF programs: the agent's side of deadline.h. */
import type { Millis } from '../../base/clock.ts';
import { u32 } from '../netlink/message.ts';
import { monotonicNow, rawNow } from '../process/clock.ts';
import { preparedUpdate } from './syscall.ts';

/**
 * The eBPF programs compare the deadline with CLOCK_MONOTONIC. A time daemon may make that clock
 * run slower than the agent's (chrony by 8 %), and the deadline would then pass too late. So the
 * programs are given only this fraction of the remaining time.
 */
const SLEW_FACTOR = 0.9;

export class KernelDeadline {
  /** u64 nanoseconds, low half first. */
  readonly #value = new Uint32Array(2);
  readonly #update: () => void;

  constructor(cells: number, cell: number) {
    this.#update = preparedUpdate(cells, u32(cell), new Uint8Array(this.#value.buffer));
  }

  /** @param deadline on the agent's clock */
  set(deadline: Millis): void {
    // The kernel's clock is read first, so that a pause between the two reads can only make the
    // deadline earlier.
    const monotonic = monotonicNow();
    const leftMs = deadline - rawNow();
    this.#store(leftMs > 0 ? (monotonic + leftMs * SLEW_FACTOR) * 1e6 : 0);
  }

  clear(): void {
    this.#store(0);
  }

  #store(nanoseconds: number): void {
    this.#value[0] = nanoseconds % 2 ** 32;
    this.#value[1] = Math.floor(nanoseconds / 2 ** 32);
    this.#update();
  }
}
