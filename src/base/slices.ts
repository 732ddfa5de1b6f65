/**
 * Work whose cost grows with the configuration, written as a generator that yields wherever it may
 * be interrupted. The event loop, which renews the lease, runs between its slices.
 */
import { type Clock, type Millis, sleep, type Timer } from './clock.ts';

export type Work<T = void> = Generator<void, T, void>;

const SLICE_MS: Millis = 5;

/** Runs `work` to its end without a pause. */
export function atOnce<T>(work: Work<T>): T {
  for (;;) {
    const step = work.next();
    if (step.done === true) return step.value;
  }
}

/** Runs `work` until it ends or its slice of time is used up. */
export function runSlice<T>(clock: Pick<Clock, 'now'>, work: Work<T>): IteratorResult<void, T> {
  const deadline = clock.now() + SLICE_MS;
  for (;;) {
    const step = work.next();
    if (step.done === true || clock.now() >= deadline) return step;
  }
}

/** Work that fits in one slice runs without a timer. */
export async function inSlices<T>(clock: Clock, work: Work<T>): Promise<T> {
  for (;;) {
    const step = runSlice(clock, work);
    if (step.done === true) return step.value;
    await sleep(clock, 0);
  }
}

/** Like {@link inSlices}, but can be cancelled. Work that fits in one slice ends in this call. */
export function startSlices(clock: Pick<Clock, 'now' | 'after'>, work: Work): Timer {
  let timer: Timer | null = null;
  const step = (): void => {
    if (runSlice(clock, work).done !== true) timer = clock.after(0, step);
  };
  step();
  return { cancel: () => timer?.cancel() };
}

/** `Array.map` that may be interrupted after each item. */
export function* mapping<T, U>(items: Iterable<T>, convert: (item: T) => U): Work<U[]> {
  const results: U[] = [];
  for (const item of items) {
    results.push(convert(item));
    yield;
  }
  return results;
}
