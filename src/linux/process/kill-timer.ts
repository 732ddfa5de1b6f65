/** A POSIX timer that sends SIGKILL to this process, even while the process is stopped. */
import koffi from 'koffi';
import type { Millis } from '../../base/clock.ts';
import { CLOCK_MONOTONIC, SIGKILL } from '../constants.ts';
import { check } from '../libc.ts';

/**
 * The system call numbers of timer_create and timer_settime. They are called by number, because
 * glibc before 2.34 has their wrappers in a separate library, librt.
 */
const [TIMER_CREATE, TIMER_SETTIME] = process.arch === 'x64' ? [222, 223] : [107, 110];

/** Returns a function that sets the timer, replacing its previous setting. */
export function createKillTimer(): (delayMs: Millis) => void {
  const library = koffi.load(null);
  const create = library.func('long syscall(long, int, const void *, void *)');
  const set = library.func('long syscall(long, int, int, const void *, void *)');
  // struct sigevent; SIGEV_SIGNAL is 0.
  const event = Buffer.alloc(64);
  event.writeInt32LE(SIGKILL, 8);
  const id = new Int32Array(1);
  check(create(TIMER_CREATE, CLOCK_MONOTONIC, event, id), 'create a timer');
  return (delayMs) => {
    const ms = BigInt(Math.ceil(delayMs));
    // struct itimerspec: no interval, then seconds and nanoseconds.
    const time = BigInt64Array.of(0n, 0n, ms / 1_000n, (ms % 1_000n) * 1_000_000n);
    check(set(TIMER_SETTIME, id[0], 0, time, null), 'set a timer');
  };
}
