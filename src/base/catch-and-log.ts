/**
 * Catches the errors of code that only observes the agent, such as its event monitors. An error
 * there must end neither the agent nor the turn of the event loop that renews a lease.
 */
import { describeError } from './errors.ts';
import type { Logger } from './log.ts';

export type CatchAndLog = <Args extends readonly unknown[]>(
  act: (...args: Args) => void,
) => (...args: Args) => void;

/** Returns a wrapper for functions, which catches their errors. Only the first error is logged. */
export function catchAndLog(log: Logger): CatchAndLog {
  let isReported = false;
  return (act) =>
    (...args) => {
      try {
        act(...args);
      } catch (error) {
        if (!isReported) log.error('events.failed', { why: describeError(error) });
        isReported = true;
      }
    };
}
