/**
 * The one clock of the lab: CLOCK_MONOTONIC in milliseconds, which every process of this machine
 * shares, so that instants taken in different processes may be compared.
 */
import { isDeepStrictEqual } from 'node:util';

/**
 * The minimum timeout of every wait, long enough that no test fails because the machine is slow. An
 * emulated machine raises it.
 */
export const patienceMs = Number(process.env.HOLDFAST_PATIENCE_SECONDS ?? 120) * 1_000;

export function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6;
}

/** Waits `delayMs`: only for durations that are themselves part of a scenario. */
export function lasting(delayMs: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, delayMs));
}

export interface WaitOptions {
  /** Describes the condition in the timeout error. */
  readonly what: string;
  /** The polling interval; default 50. */
  readonly everyMs?: number;
  /** For an event that by design can take longer than {@link patienceMs}. */
  readonly timeoutMs?: number;
  /** Returns the last observed state, for the timeout error. */
  readonly saw?: () => unknown;
}

/**
 * Polls `look` until it returns something other than undefined or false, and returns that. An error
 * counts as "not yet". On timeout, it reports the last observation.
 */
export async function until<T>(
  look: () => Promise<T | undefined | false> | T | undefined | false,
  { what, everyMs = 50, timeoutMs = patienceMs, saw }: WaitOptions,
): Promise<T> {
  const deadline = monotonicMs() + timeoutMs;
  for (;;) {
    let cause: unknown;
    try {
      const found = await look();
      if (found !== undefined && found !== false) return found;
    } catch (error) {
      cause = error;
    }
    if (monotonicMs() >= deadline) {
      const last = cause === undefined ? described(saw?.()) : String(cause);
      throw new Error(`waited ${timeoutMs / 1_000} s in vain for ${what}${last && `: ${last}`}`, {
        cause,
      });
    }
    await lasting(everyMs);
  }
}

/** Polls `read` until it returns `expected`. An error counts as "not yet". */
export async function untilEqual(
  what: string,
  read: () => Promise<unknown>,
  expected: unknown,
): Promise<void> {
  let last: unknown;
  const matches = async (): Promise<boolean> => {
    last = await read();
    return isDeepStrictEqual(last, expected);
  };
  await until(matches, { what, everyMs: 200, saw: () => last });
}

/** Repeats `check` until it does not throw. */
export async function untilPasses(check: () => unknown): Promise<void> {
  const passes = async (): Promise<boolean> => {
    await check();
    return true;
  };
  await until(passes, { what: String(check), everyMs: 250 });
}

/** Repeats `check` for as long as `work` takes. Unlike in a wait, its first error is final. */
export async function throughout(work: Promise<unknown>, check: () => unknown): Promise<void> {
  let isDone = false;
  const ended = Promise.allSettled([work]).then(() => {
    isDone = true;
  });
  try {
    while (!isDone) await Promise.all([check(), lasting(50)]);
  } finally {
    await ended;
  }
  await work;
}

function described(seen: unknown): string {
  if (seen === undefined) return '';
  return `last seen: ${typeof seen === 'string' ? seen : JSON.stringify(seen)}`;
}
