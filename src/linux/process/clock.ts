/**
 * Reads the kernel's clocks, in milliseconds. The agent measures time with CLOCK_MONOTONIC_RAW,
 * whose rate no time daemon adjusts. That matters because the lease is safe only if the members'
 * clocks run at nearly the same rate. CLOCK_MONOTONIC is the clock that eBPF programs read, and
 * only the fence uses it.
 */
import { assert } from '../../base/assert.ts';
import type { Millis } from '../../base/clock.ts';
import { CLOCK_MONOTONIC } from '../constants.ts';
import { clockGetTime } from '../libc.ts';

/** time.h */
const CLOCK_MONOTONIC_RAW = 4;

/** struct timespec of a 64-bit kernel: seconds low, seconds high, nanoseconds low, high. */
const timespec = new Uint32Array(4);

/** The agent's time, for `systemClock`; allocates nothing. */
export function rawNow(): Millis {
  return read(CLOCK_MONOTONIC_RAW);
}

/** The clock of `bpf_ktime_get_ns`, in milliseconds; allocates nothing. */
export function monotonicNow(): Millis {
  return read(CLOCK_MONOTONIC);
}

function read(clock: number): Millis {
  assert(clockGetTime(clock, timespec) === 0, 'the kernel has no monotonic clock');
  // The array is indexed instead of destructured, because destructuring would allocate an iterator.
  const seconds = (timespec[1] ?? 0) * 2 ** 32 + (timespec[0] ?? 0);
  return seconds * 1000 + (timespec[2] ?? 0) / 1e6;
}
