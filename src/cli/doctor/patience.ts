/**
 * The timeouts of `doctor`. They are long because everything is slow on a busy host, and a slow
 * reply must not be reported as missing or refused.
 */
import type { Millis } from '../../base/clock.ts';
import type { Context } from '../../cli-common/context.ts';

/**
 * If the agent or another source of facts has not answered after this time, it is reported as slow.
 */
export const PATIENCE_MS: Millis = 10_000;
/** The delay before a progress message. */
const PRINT_AFTER_MS: Millis = 1_000;

/** Awaits a result. If that takes long, prints what it is waiting for to standard error. */
export async function patiently<T>(
  { clock, terminal }: Pick<Context, 'clock' | 'terminal'>,
  what: string,
  answer: Promise<T>,
): Promise<T> {
  const timer = clock.after(PRINT_AFTER_MS, () => terminal.err(`still waiting for ${what} …\n`));
  try {
    return await answer;
  } finally {
    timer.cancel();
  }
}
