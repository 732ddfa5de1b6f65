/**
 * Releases memory that only startup needed. Node.js reads about 30 MB of its executable while
 * starting, and uses only a fifth of that later. The kernel would keep all those pages in the
 * process's resident memory until memory is short. Releasing them is cheap, because any page that
 * is needed again comes from the page cache, without disk I/O.
 */
import { readFileSync } from 'node:fs';
import { adviseMemory } from '../libc.ts';

/** asm-generic/mman-common.h */
const MADV_DONTNEED = 4;

interface Range {
  readonly from: bigint;
  readonly length: bigint;
}

/**
 * The read-only file mappings without private pages, which can be dropped without losing data.
 *
 * @param smaps the text of /proc/PID/smaps
 */
export function unchangedFiles(smaps: string): readonly Range[] {
  const ranges: Range[] = [];
  let range: Range | null = null;
  for (const line of smaps.split('\n')) {
    const [, from, to, rights, inode] =
      /^([0-9a-f]+)-([0-9a-f]+) (\S+) \S+ \S+ (\d+)/.exec(line) ?? [];
    if (from !== undefined) {
      const start = BigInt(`0x${from}`);
      const isFile = inode !== '0' && /^r-[-x]p$/.test(rights ?? '');
      range = isFile ? { from: start, length: BigInt(`0x${to}`) - start } : null;
    } else if (range !== null && /^Anonymous: +0 kB/.test(line)) {
      ranges.push(range);
    }
  }
  return ranges;
}

/** Drops the resident pages of this process's executable and libraries. */
export function releaseProgram(): void {
  for (const { from, length } of unchangedFiles(readFileSync('/proc/self/smaps', 'latin1'))) {
    // A failure, such as for a locked page, is harmless.
    adviseMemory(from, length, MADV_DONTNEED);
  }
}
