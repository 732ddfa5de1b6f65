/**
 * Runs test files side by side: as many as a busy machine bears, and one more while the processors
 * have time to spare. Most files wait more than they compute.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

/** So much of all processors is left over where one more file fits. */
const ROOM = 0.3;
const WATCHED_MS = 10_000;

export interface Lanes {
  /** Files that always run at the same time. */
  readonly always: number;
  /** Watches the processors for a while: the share of their time that nobody needed. */
  readonly spare?: () => Promise<number>;
}

/** Runs each of them once, and begins them in this order. */
export async function sideBySide(
  names: readonly string[],
  run: (name: string) => Promise<void>,
  { always, spare = spareTime }: Lanes,
): Promise<void> {
  const waiting = [...names];
  const lane = async (isExtra: boolean): Promise<void> => {
    while (waiting.length > 0) {
      if (isExtra && (await spare()) < ROOM) continue;
      const name = waiting.shift();
      if (name !== undefined) await run(name);
    }
  };
  await Promise.all([lane(true), ...Array.from({ length: always }, () => lane(false))]);
}

async function spareTime(): Promise<number> {
  const before = processorTime();
  await pause(WATCHED_MS);
  const after = processorTime();
  return (after.spare - before.spare) / (after.all - before.all);
}

/** proc_stat(5), in ticks. What runs with low priority gives way at once. */
function processorTime(): { readonly all: number; readonly spare: number } {
  const [line = ''] = readFileSync('/proc/stat', 'utf8').split('\n');
  const [user = 0, nice = 0, system = 0, idle = 0, disk = 0, ...rest] = line
    .split(/\s+/)
    .slice(1, 9)
    .map(Number);
  const spare = nice + idle + disk;
  return { spare, all: [user, system, spare, ...rest].reduce((sum, each) => sum + each) };
}
