/**
 * Tests with a small file whether the Raft log's disk is writable. An idle node would otherwise
 * find out only when a critical write, its vote, fails. The reported free space is not enough to
 * tell. A full ext4 still reports some, and a read-only file system, a quota or a lack of inodes
 * does not show in it.
 */
import { open, rm, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import type { Clock, Millis } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import { isNoSpace, NEEDED_BYTES, NO_SPACE, Shortage } from './free-space.ts';

/** The size of the test file. With less space than this, a few more log entries fill the disk. */
const PROBE_BYTES = 64 * 1024;
export const PROBE_EVERY_MS: Millis = 60_000;
const RETRY_MS: Millis = 1_000;
/** A probe that takes longer counts as failed until it ends. */
const HUNG_AFTER_MS: Millis = 10_000;
/**
 * An upper bound on how fast a disk fills up. The free space is read again before the disk could be
 * full at this rate.
 */
const FILLED_BYTES_PER_MS = 8 * 1024 * 1024;
const MAX_REST_MS: Millis = 5_000;
/** ext4 reports up to 16 MB as free that no file can use. */
const NEARLY_FULL_BYTES = 16 * 1024 * 1024 + NEEDED_BYTES;

export class WriteProbe {
  readonly #dir: string;
  readonly #clock: Pick<Clock, 'now'>;
  #problem: string | null = null;
  #shortage: Shortage | null = null;
  #running: { readonly since: Millis; readonly done: Promise<void> } | null = null;
  #nextPollAt: Millis = 0;
  #probedAt: Millis;
  #syncedAt: Millis = Number.NEGATIVE_INFINITY;
  #freeBytes = 0;

  /** @param dir the directory to test. It has just been written to, so no probe is due yet. */
  constructor(dir: string, clock: Pick<Clock, 'now'>) {
    this.#dir = dir;
    this.#clock = clock;
    this.#probedAt = clock.now();
  }

  /** Returns the last result and starts a new check if due. Call it a few times per second. */
  problem(): string | null {
    const now = this.#clock.now();
    if (this.#running === null) {
      if (now >= this.#nextPollAt) void this.#run(() => this.#poll());
    } else if (now - this.#running.since > HUNG_AFTER_MS) {
      return 'its disk does not finish a write';
    }
    return this.#problem;
  }

  /**
   * Probes now. Scripts may call this in a loop, so while the disk works, at most one probe per
   * minute is synced to it.
   */
  async check(): Promise<void> {
    await this.settled();
    await this.#run(() => this.#probe(this.#clock.now() - this.#syncedAt >= PROBE_EVERY_MS));
  }

  async settled(): Promise<void> {
    await this.#running?.done;
  }

  /**
   * Starts `work` unless a check is running. Callers that have waited for the same check thus share
   * the next one.
   */
  #run(work: () => Promise<void>): Promise<void> {
    this.#running ??= {
      since: this.#clock.now(),
      done: work().finally(() => {
        this.#running = null;
      }),
    };
    return this.#running.done;
  }

  /** Probes when due, and at once when the free space of a nearly full disk changes. */
  async #poll(): Promise<void> {
    const { bfree = 0, bsize = 0 } = (await statfs(this.#dir).catch(() => null)) ?? {};
    const freeBytes = bfree * bsize;
    const isFilling = freeBytes < NEARLY_FULL_BYTES && freeBytes !== this.#freeBytes;
    const now = this.#clock.now();
    const isDue = now - this.#probedAt >= (this.#problem === null ? PROBE_EVERY_MS : RETRY_MS);
    this.#freeBytes = freeBytes;
    this.#nextPollAt = now + Math.min(MAX_REST_MS, freeBytes / FILLED_BYTES_PER_MS);
    if (isDue || isFilling) await this.#probe(false);
  }

  async #probe(wantsSync: boolean): Promise<void> {
    this.#probedAt = this.#clock.now();
    // Only a synced write shows that a failed disk works again.
    const syncs = wantsSync || this.#problem !== null;
    try {
      if (this.#shortage !== null && !(await this.#shortage.hasEnded())) return;
      await writeAndDelete(join(this.#dir, 'write-probe'), syncs);
      if (syncs) this.#syncedAt = this.#probedAt;
      this.#problem = null;
      this.#shortage = null;
    } catch (error) {
      // A lack of file descriptors says nothing about the disk, and the log is open already.
      if (['EMFILE', 'ENFILE'].includes((error as NodeJS.ErrnoException).code ?? '')) return;
      this.#problem = problemOf(error);
      this.#shortage = isNoSpace(error) ? await Shortage.begin(this.#dir) : null;
    }
  }
}

/**
 * Writes a file that has already been unlinked. Without a sync, the data is discarded before it
 * reaches the disk, which spares flash storage. The write still tests the file system, which must
 * create the file and reserve the space.
 */
async function writeAndDelete(path: string, syncs: boolean): Promise<void> {
  await using file = await open(path, 'w', 0o600);
  await rm(path, { force: true });
  await file.writeFile(Buffer.alloc(PROBE_BYTES, 1));
  if (syncs) await file.datasync();
}

function problemOf(error: unknown): string {
  if (isNoSpace(error)) return NO_SPACE;
  const { code } = error as NodeJS.ErrnoException;
  return code === 'EROFS' ? 'its file system is read-only' : describeError(error);
}
