/** The time that the kernel spends in the agents' eBPF programs, by its own accounting. */
import { closeSync, readdirSync, readFileSync } from 'node:fs';
import koffi from 'koffi';
import { programName } from '../../src/linux/bpf/syscall.ts';

const SYS_BPF = process.arch === 'arm64' ? 280 : 321;
const BPF_ENABLE_STATS = 32;
const syscall: (number: number, command: number, attributes: Buffer, size: number) => number = koffi
  .load('libc.so.6')
  .func('long syscall(long, long, void *, long)');

export interface ProgramTime {
  readonly runs: number;
  /** Includes the accounting's own two readings of the clock. */
  readonly totalNs: number;
}

/** What the programs of this name in these processes add up to during `work`. */
export async function programTimeDuring(
  pids: readonly number[],
  name: string,
  work: () => Promise<unknown>,
): Promise<ProgramTime> {
  // The kernel counts for as long as this descriptor is open.
  const stats = syscall(SYS_BPF, BPF_ENABLE_STATS, Buffer.alloc(4), 4);
  if (stats < 0) throw new Error(`BPF_ENABLE_STATS: errno ${koffi.errno()}`);
  try {
    const before = totals(pids, name);
    await work();
    const after = totals(pids, name);
    return { runs: after.runs - before.runs, totalNs: after.totalNs - before.totalNs };
  } finally {
    closeSync(stats);
  }
}

function totals(pids: readonly number[], name: string): ProgramTime {
  const field = (info: string, key: string): number =>
    Number(new RegExp(`^${key}:\\s+(\\d+)`, 'm').exec(info)?.[1]);
  const programs = pids
    .flatMap(descriptorsOf)
    .filter((info) => info.includes('run_cnt') && programName(field(info, 'prog_id')) === name);
  const sum = (key: string): number => programs.reduce((all, info) => all + field(info, key), 0);
  return { runs: sum('run_cnt'), totalNs: sum('run_time_ns') };
}

function descriptorsOf(pid: number): readonly string[] {
  return readdirSync(`/proc/${pid}/fdinfo`).flatMap((fd) => {
    try {
      return readFileSync(`/proc/${pid}/fdinfo/${fd}`, 'utf8');
    } catch {
      // It has been closed since.
      return [];
    }
  });
}
