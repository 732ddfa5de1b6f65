/** The CPU and memory use of daemons and their children. */
import { existsSync, globSync, readFileSync } from 'node:fs';
import { errorCode } from '../../src/base/errors.ts';
import type { Child } from '../../test/lab/harness/children.ts';
import { family } from '../balancing/contenders.ts';

export interface Usage {
  readonly cpuSeconds: number;
  /** Resident memory, with shared pages divided among the processes that share them. */
  readonly pssMb: number;
  /** With those pages counted in full for each process. */
  readonly rssMb: number;
  readonly processes: number;
}

export function usageOf(daemons: readonly Child[]): Usage {
  // A short-lived child may have exited since it was listed.
  const all = daemons.flatMap((daemon) => family(daemon));
  const pids = all.filter((pid) => existsSync(`/proc/${pid}/task`));
  return {
    cpuSeconds: sum(pids.map(cpuSecondsOf)),
    pssMb: sum(pids.map((pid) => megabytesOf(pid, 'Pss'))),
    rssMb: sum(pids.map((pid) => megabytesOf(pid, 'Rss'))),
    processes: pids.length,
  };
}

/** What a container is charged for a daemon and its children, apart from the page cache. */
export function unreclaimableOf(daemon: Child): Readonly<Record<'anonymousMb' | 'bpfMb', number>> {
  const pids = family(daemon);
  const total = (path: string, field: string): number => {
    const files = pids.flatMap((pid) => globSync(`/proc/${pid}/${path}`));
    const pattern = new RegExp(`^${field}:\\s+(\\d+)`, 'm');
    return sum(files.map((file) => Number(pattern.exec(readUnlessGone(file))?.[1] ?? 0)));
  };
  return {
    anonymousMb: total('smaps_rollup', 'Anonymous') / 2 ** 10,
    bpfMb: total('fdinfo/*', 'memlock') / 2 ** 20,
  };
}

/** Sockets and child processes come and go. */
function readUnlessGone(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    if (['ENOENT', 'ESRCH'].includes(errorCode(error) ?? '')) return '';
    throw error;
  }
}

/** Uses the scheduler's per-thread nanoseconds, because ticks undercount frequent short wakeups. */
export function cpuSecondsOf(pid: number): number {
  const counts = globSync(`/proc/${pid}/task/*/schedstat`).map(readUnlessGone);
  return sum(counts.map((text) => Number(text.split(' ')[0]))) / 1e9;
}

function megabytesOf(pid: number, field: 'Pss' | 'Rss'): number {
  const text = readUnlessGone(`/proc/${pid}/smaps_rollup`);
  return Number(new RegExp(`^${field}:\\s+(\\d+)`, 'm').exec(text)?.[1] ?? 0) / 1_024;
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
