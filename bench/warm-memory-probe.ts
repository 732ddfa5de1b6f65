/**
 * Preloaded into each process of an agent by warm-memory.ts. Every 20 s it runs a full garbage
 * collection, and writes what the process still holds to a file in `HOLDFAST_RETAINED`.
 *
 * Resident memory cannot show a leak of a few kilobytes a minute, because the heap grows lazily and
 * fragments by more than that. The bytes in use after a collection can.
 */
import { renameSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { getHeapCodeStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { isMainThread } from 'node:worker_threads';
import koffi from 'koffi';

/** In bytes. */
export interface Retained {
  /** The entry point, such as `main.js` or `controller.js`. */
  readonly program: string;
  readonly heap: number;
  /** Compiled code and bytecode, which are part of the heap. */
  readonly code: number;
  readonly external: number;
  readonly malloc: number;
  /**
   * The lowest value of `malloc` in the last five minutes. LevelDB's write buffer and the Raft log
   * fill and empty in turn, so only the low points show a leak.
   */
  readonly lowestMalloc: number;
}

const EVERY_MS = 20_000;
const RECENT_SAMPLES = (5 * 60_000) / EVERY_MS;
/** The fields of struct mallinfo2, in their order (mallinfo(3)). */
const MALLINFO =
  'arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks fordblks keepcost'.split(' ');

function startReporting(directory: string): void {
  setFlagsFromString('--expose-gc');
  const collect: () => void = runInNewContext('gc');
  const struct = koffi.struct(Object.fromEntries(MALLINFO.map((field) => [field, 'size_t'])));
  const mallinfo = koffi.load('libc.so.6').func('mallinfo2', struct, []);
  const file = join(directory, `${process.pid}.json`);
  let recent: readonly number[] = [];
  setInterval(() => {
    collect();
    const { heapUsed, external } = process.memoryUsage();
    const code = getHeapCodeStatistics();
    // Small blocks, and those that are large enough for a mapping of their own.
    const { uordblks, hblkhd } = mallinfo();
    const malloc = uordblks + hblkhd;
    recent = [...recent, malloc].slice(-RECENT_SAMPLES);
    const retained: Retained = {
      program: basename(process.argv[1] ?? ''),
      heap: heapUsed,
      code: code.code_and_metadata_size + code.bytecode_and_metadata_size,
      external,
      malloc,
      lowestMalloc: Math.min(...recent),
    };
    writeFileSync(`${file}.new`, JSON.stringify(retained));
    renameSync(`${file}.new`, file);
  }, EVERY_MS).unref();
}

const directory = process.env.HOLDFAST_RETAINED;
if (isMainThread && directory !== undefined) startReporting(directory);
