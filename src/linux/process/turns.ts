/**
 * Spreads system calls that block for 10 ms or more, such as a fork, over turns of the event loop.
 * They queue with the slices of other work, so heartbeats are sent and read between any two.
 */
import { type Clock, systemClock } from '../../base/clock.ts';
import { queueSlice } from '../../base/slices.ts';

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
