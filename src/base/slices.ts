/**
 * Schedules long work on the thread that renews the lease, so that the work does not delay a
 * renewal. Work that grows with the configuration is written as a generator, which yields wherever
 * it may be interrupted. It runs in *slices* of a few milliseconds, with a pause, the *rest*, after
 * each. All slices and slow system calls share one queue, and the event loop runs between any two
 * of them.
 */
import { type Clock, type Millis, systemClock, type Timer } from './clock.ts';

export type Work<T = void> = Generator<void, T, void>;

type SliceClock = Pick<Clock, 'now' | 'after'>;

const SLICE_MS: Millis = 5;
/** The pause between two slices, in which timers, I/O and processes of lower priority run. */
export const REST_MS: Millis = 5;
const SHORT_REST_MS: Millis = 2;
const BETWEEN_RUNS_MS: Millis = 250;
/**
 * If the queue's timer fires this late, the thread has been busy with other work instead of
 * resting. The next slice then waits for another rest.
 */
const LATE_MS: Millis = 20;

/** Runs `work` to its end without a pause. */
export function atOnce<T>(work: Work<T>): T {
  for (;;) {
    const step = work.next();
    if (step.done === true) return step.value;
  }
}

/** Runs `work` until it ends or its slice of time is used up. */
function runSlice<T>(clock: SliceClock, work: Work<T>): IteratorResult<void, T> {
  const deadline = clock.now() + SLICE_MS;
  for (;;) {
    const step = work.next();
    if (step.done === true) return step;
    if (clock.now() < deadline) continue;
    queueOf(clock).beginRest();
    return step;
  }
}

/**
 * Runs `work` in slices, and resolves with its result. Work that fits in one slice runs at once,
 * without a timer.
 */
export function inSlices<T>(clock: SliceClock, work: Work<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    function* settling(): Work {
      try {
        resolve(yield* work);
      } catch (error) {
        reject(error);
      }
    }
    startSlices(clock, settling());
  });
}

/** Like {@link inSlices}, but can be cancelled. Work that fits in one slice ends in this call. */
export function startSlices(clock: SliceClock, work: Work): Timer {
  let timer: Timer | null = null;
  const step = (): void => {
    if (runSlice(clock, work).done !== true) timer = queueSlice(clock, step);
  };
  step();
  return { cancel: () => timer?.cancel() };
}

/** Calls `step` when it is its turn among all interrupted work on this clock. */
export function queueSlice(clock: SliceClock, step: () => void): Timer {
  return queueOf(clock).add(step);
}

/**
 * Like {@link queueSlice}, but begins a rest first. Use it to queue a long step from a turn of the
 * event loop that was itself long. Without the rest, replies to a heartbeat would stay unread
 * during both the long turn and the long step, which delays the lease's renewal.
 */
export function queueAfterRest(clock: SliceClock, step: () => void): Timer {
  queueOf(clock).beginRest();
  return queueSlice(clock, step);
}

/** Like {@link queueSlice}, but joins the queue only after `delayMs`. */
export function queueLater(clock: SliceClock, delayMs: Millis, step: () => void): Timer {
  let timer = clock.after(delayMs, () => {
    timer = queueSlice(clock, step);
  });
  return { cancel: () => timer.cancel() };
}

/**
 * Returns a clock that shares the queue of `clock`, but passes each timer callback and queued step
 * to `guard`, which must run it.
 */
export function guardedClock(clock: Clock, guard: (callback: () => void) => void): Clock {
  const guarded: Clock = {
    now: () => clock.now(),
    wallNow: () => clock.wallNow(),
    after: (delayMs, callback) => clock.after(delayMs, () => guard(callback)),
  };
  const shared = queueOf(clock);
  queues.set(guarded, {
    add: (step) => shared.add(() => guard(step)),
    beginRest: () => shared.beginRest(),
    onFullSlice: (listener) => shared.onFullSlice(() => guard(listener)),
  });
  return guarded;
}

/** Calls `listener` after each queued step on this clock that took a whole slice or longer. */
export function afterFullSlices(clock: SliceClock, listener: () => void): void {
  queueOf(clock).onFullSlice(listener);
}

/**
 * Runs a job in slices. If the job is requested again while it runs, however many times, it runs
 * once more afterwards.
 */
export class PacedJob {
  readonly #clock: Clock;
  readonly #start: () => Work;
  #timer: Timer | null = null;
  #isRequested = false;

  constructor(clock: Clock, start: () => Work) {
    this.#clock = clock;
    this.#start = start;
  }

  request(): void {
    this.#isRequested = true;
    if (this.#timer === null) this.#runAfter(REST_MS);
  }

  /** Cancels the next run, and abandons a run that is in progress. */
  cancel(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #runAfter(delayMs: Millis): void {
    this.#timer = this.#clock.after(delayMs, () => {
      if (!this.#isRequested) return this.cancel();
      this.#isRequested = false;
      this.#step(this.#start());
    });
  }

  #step(work: Work): void {
    const timer = this.#timer;
    const { done } = runSlice(this.#clock, work);
    if (this.#timer !== timer) return;
    if (done === true) this.#runAfter(BETWEEN_RUNS_MS);
    else this.#timer = queueSlice(this.#clock, () => this.#step(work));
  }
}

let shared = { clock: systemClock(), isRealTime: (): boolean => false };
/**
 * The event loop's total idle time, and when this value was first seen. While the total stays the
 * same, the thread has been busy without a pause.
 */
let rested = { idleMs: 0, at: 0 };

/** Sets the clock on which this process runs its slices. */
export function shareTurnsWith(clock: Clock, isRealTime = shared.isRealTime): void {
  shared = { clock, isRealTime };
}

/** The clock for slices in code that has not been given one. */
export function turnClock(): Clock {
  return shared.clock;
}

/**
 * Queues a call that blocks for 10 ms or more, such as a fork, as if it were a slice. It then does
 * not share a turn of the event loop with other slow work.
 */
export function inOwnTurn<T>(start: () => Promise<T>): Promise<T> {
  const started = async (): Promise<T> => start();
  return new Promise((resolve) => queueSlice(shared.clock, () => resolve(started())));
}

/**
 * Await this between the calls of a long series of system calls, so that the event loop can run. If
 * the thread has real-time priority, this also sleeps now and then. The reason is that before Linux
 * 6.5, the agent's packets may wait for the kernel thread ksoftirqd, which gets no CPU until the
 * real-time thread sleeps.
 */
export function nextTurn(): Promise<void> {
  const { clock, isRealTime } = shared;
  const [idleMs, now] = [performance.nodeTiming.idleTime, clock.now()];
  if (idleMs !== rested.idleMs) rested = { idleMs, at: now };
  const needsRest = isRealTime() && now - rested.at >= SLICE_MS;
  return new Promise((resolve) =>
    needsRest ? clock.after(SHORT_REST_MS, resolve) : setImmediate(resolve),
  );
}

type Queue = Pick<SliceQueue, 'add' | 'beginRest' | 'onFullSlice'>;

const queues = new WeakMap<SliceClock, Queue>();

function queueOf(clock: SliceClock): Queue {
  const queue = queues.get(clock) ?? new SliceQueue(clock);
  queues.set(clock, queue);
  return queue;
}

/**
 * Runs one slice at a time, each after a rest. However many jobs wait, a turn of the event loop
 * thus grows by only one slice. The rests also leave half of the CPU to other processes, which this
 * real-time thread would otherwise starve.
 */
class SliceQueue {
  readonly #clock: SliceClock;
  readonly #waiting = new Set<{ readonly step: () => void }>();
  #afterFullSlice = (): void => undefined;
  #timer: Timer | null = null;
  #isRunning = false;
  #wasPostponed = false;
  #restedAt: Millis = Number.NEGATIVE_INFINITY;

  constructor(clock: SliceClock) {
    this.#clock = clock;
  }

  add(step: () => void): Timer {
    const entry = { step };
    this.#waiting.add(entry);
    this.#schedule();
    return {
      cancel: () => {
        if (this.#waiting.delete(entry)) this.#schedule();
      },
    };
  }

  onFullSlice(listener: () => void): void {
    this.#afterFullSlice = listener;
  }

  beginRest(): void {
    this.#restedAt = this.#clock.now() + REST_MS;
  }

  #schedule(): void {
    if (this.#isRunning) return;
    if (this.#waiting.size > 0) {
      const now = this.#clock.now();
      const dueAt = Math.max(now, this.#restedAt);
      this.#timer ??= this.#clock.after(dueAt - now, () => this.#runNext(dueAt));
    } else {
      this.#timer?.cancel();
      this.#timer = null;
    }
  }

  #runNext(dueAt: Millis): void {
    const [next] = this.#waiting;
    this.#timer = null;
    if (next === undefined) return;
    const now = this.#clock.now();
    const needsRest = now - dueAt >= LATE_MS || this.#restedAt > Math.max(now, dueAt);
    // A slice is postponed for another rest only once, so that a busy thread still makes progress.
    this.#wasPostponed = needsRest && !this.#wasPostponed;
    if (this.#wasPostponed) {
      this.beginRest();
      this.#schedule();
      return;
    }
    this.#waiting.delete(next);
    this.#isRunning = true;
    try {
      next.step();
      if (this.#clock.now() - now >= SLICE_MS) this.#afterFullSlice();
    } finally {
      this.#isRunning = false;
      this.beginRest();
      this.#schedule();
    }
  }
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
