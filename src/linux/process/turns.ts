/**
 * Spreads system calls that block for 10 ms or more, such as a fork, over turns of the event loop.
 * They queue with the slices of other work, so heartbeats are sent and read between any two.
 */
import { type Clock, type Millis, systemClock } from '../../base/clock.ts';
import { queueSlice } from '../../base/slices.ts';
import { isRealTime } from './priority.ts';

const BUSY_MAX_MS: Millis = 5;
const REST_MS: Millis = 2;

/** The event loop's total idle time, and when that was first seen. */
let rested = { idleMs: 0, at: 0 };
let shared: Clock = systemClock();

/** Names the clock on which this process runs its slices. */
export function shareTurnsWith(clock: Clock): void {
  shared = clock;
}

/** The clock for slices in code that has not been given one. */
export function turnClock(): Clock {
  return shared;
}

/** Calls `start` in a later turn. Only its synchronous part has that turn to itself. */
export function inOwnTurn<T>(start: () => Promise<T>): Promise<T> {
  const started = async (): Promise<T> => start();
  return new Promise((resolve) => queueSlice(shared, () => resolve(started())));
}

/**
 * Lets the event loop turn during a long series of system calls. A real-time thread also sleeps now
 * and then: before Linux 6.5 its own packets may wait for ksoftirqd, which it would starve.
 */
export function nextTurn(): Promise<void> {
  const [idleMs, now] = [performance.nodeTiming.idleTime, shared.now()];
  if (idleMs !== rested.idleMs) rested = { idleMs, at: now };
  const needsRest = isRealTime() && now - rested.at >= BUSY_MAX_MS;
  return new Promise((resolve) =>
    needsRest ? shared.after(REST_MS, resolve) : setImmediate(resolve),
  );
}
