/** Progress lines of commands that retry for a long time. */
import type { Millis } from '../base/clock.ts';
import type { Deps } from './init.ts';

/** An unchanged line is printed again after this time. */
const REPEAT_MS: Millis = 30_000;

export function withoutRepeats(deps: Deps): Deps {
  const printedAt = new Map<string, Millis>();
  const printLine = (line: string): void => {
    const now = deps.clock.now();
    for (const [each, at] of printedAt) if (now - at >= REPEAT_MS) printedAt.delete(each);
    if (printedAt.has(line)) return;
    printedAt.set(line, now);
    deps.printLine(line);
  };
  return { ...deps, printLine };
}
