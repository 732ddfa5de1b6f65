/**
 * The one clock of the lab: CLOCK_MONOTONIC in milliseconds, which every process of this machine
 * shares, so that instants taken in different processes may be compared.
 */

/**
 * What has not come by then never will, however busy the machine is: nobody waits for less, so no
 * test fails because something was slow. An emulated machine sets more.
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
  /** Said when it did not happen. */
  readonly what: string;
  /** Pause between two looks; default 50. */
  readonly everyMs?: number;
  /** What there was instead at the last look, where that is no error. */
  readonly saw?: () => unknown;
}

/**
 * Looks again and again until `look` returns something other than undefined or false, which is
 * returned. An error of `look` counts as "not yet". Fails only when it never comes, and tells then
 * what was seen last.
 */
export async function until<T>(
  look: () => Promise<T | undefined | false> | T | undefined | false,
  { what, everyMs = 50, saw }: WaitOptions,
): Promise<T> {
  const deadline = monotonicMs() + patienceMs;
  for (;;) {
    let cause: unknown;
    try {
      const found = await look();
      if (found !== undefined && found !== false) return found;
    } catch (error) {
      cause = error;
    }
    if (monotonicMs() >= deadline) {
      const last = cause === undefined ? told(saw?.()) : String(cause);
      throw new Error(`waited ${patienceMs / 1_000} s in vain for ${what}${last && `: ${last}`}`, {
        cause,
      });
    }
    await lasting(everyMs);
  }
}

function told(seen: unknown): string {
  if (seen === undefined) return '';
  return `last seen: ${typeof seen === 'string' ? seen : JSON.stringify(seen)}`;
}
