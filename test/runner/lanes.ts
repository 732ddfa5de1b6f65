/**
 * Runs a fixed number of test files in parallel, and one more while the CPUs are partly idle. Most
 * files wait more than they compute.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as pause } from 'node:timers/promises';

/** The idle ratio of all CPUs from which one more file runs. */
const MIN_IDLE_RATIO = 0.3;
const WATCHED_MS = 10_000;

export interface Lanes {
  /** Files that always run at the same time. */
  readonly always: number;
  /** The ratio of CPU time that was unused during `work`, or during a pause without it. */
  readonly spare?: (work?: Promise<void>) => Promise<number>;
}

/** Runs each file once, and starts them in the given order. */
export async function sideBySide<File>(
  names: readonly File[],
  run: (name: File) => Promise<void>,
  { always, spare = spareTime }: Lanes,
): Promise<void> {
  const waiting = [...names];
  const lane = async (): Promise<void> => {
    for (let name = waiting.shift(); name !== undefined; name = waiting.shift()) await run(name);
  };
  // If the CPUs were idle even while its last file ran, the next one starts without a pause.
  const extraLane = async (): Promise<void> => {
    for (let isIdle = false; waiting.length > 0; ) {
      const name: File | undefined = isIdle ? waiting.shift() : undefined;
      isIdle = (await spare(name === undefined ? undefined : run(name))) >= MIN_IDLE_RATIO;
    }
  };
  await Promise.all([extraLane(), ...Array.from({ length: always }, lane)]);
}

async function spareTime(work: Promise<void> = pause(WATCHED_MS)): Promise<number> {
  const before = cpuTime();
  await work;
  const after = cpuTime();
  return (after.spare - before.spare) / (after.all - before.all);
}

/** proc_stat(5), in ticks. Low-priority time counts as idle, because such tasks yield. */
function cpuTime(): { readonly all: number; readonly spare: number } {
  const [line = ''] = readFileSync('/proc/stat', 'utf8').split('\n');
  const [user = 0, nice = 0, system = 0, idle = 0, disk = 0, ...rest] = line
    .split(/\s+/)
    .slice(1, 9)
    .map(Number);
  const spare = nice + idle + disk;
  return { spare, all: [user, system, spare, ...rest].reduce((sum, each) => sum + each) };
}
