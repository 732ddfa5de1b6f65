/**
 * Tests whether the Raft log's disk is writable, by writing a small file. Without this test, an
 * idle node would learn of a bad disk only when it fails to store its vote in an election. Reading
 * the free space is no substitute. A full ext4 still reports some free space, and the number does
 * not reveal a read-only file system, an exhausted quota or a lack of inodes.
 */
import { open, rm, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import type { Clock, Millis } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import { isNoSpace, NEEDED_BYTES, NO_SPACE, Shortage } from './free-space.ts';

/**
 * The size of the test file. A disk that cannot take this much counts as full, because a few more
 * log entries would fill it.
 */
const PROBE_BYTES = 64 * 1024;
export const PROBE_EVERY_MS: Millis = 60_000;
const RETRY_MS: Millis = 1_000;
/** A probe that takes longer counts as failed until it ends. */
const HUNG_AFTER_MS: Millis = 10_000;
/**
 * The fastest rate at which a disk is assumed to fill up. It sets how often the free space is read:
 * the next reading comes before the disk could be full at this rate.
 */
const FILLED_BYTES_PER_MS = 8 * 1024 * 1024;
const MAX_REST_MS: Millis = 5_000;
/**
 * With less reported free space than this, the disk may in fact be full, because ext4 reports up to
 * 16 MB as free that no file can use.
 */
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
   * Probes now. Scripts may call this in a loop, and each sync wears the disk. So while the disk
   * works, the test file is synced at most once per minute.
   */
  async check(): Promise<void> {
    await this.settled();
    await this.#run(() => this.#probe(this.#clock.now() - this.#syncedAt >= PROBE_EVERY_MS));
  }

  async settled(): Promise<void> {
    await this.#running?.done;
  }

  /**
   * Starts `work`, unless a check is already running, in which case that check is shared. So if
   * several callers have waited for one check to end, they start only one new check between them.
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
    // After a failure, always sync the test file, because only a synced write proves that the disk
    // works again.
    const syncs = wantsSync || this.#problem !== null;
    try {
      if (this.#shortage !== null && !(await this.#shortage.hasEnded())) return;
      await writeAndDelete(join(this.#dir, 'write-probe'), syncs);
      if (syncs) this.#syncedAt = this.#probedAt;
      this.#problem = null;
      this.#shortage = null;
    } catch (error) {
      // The process or the system has run out of file descriptors. That says nothing about the
      // disk, and does not affect the Raft log, whose files are already open.
      if (['EMFILE', 'ENFILE'].includes((error as NodeJS.ErrnoException).code ?? '')) return;
      this.#problem = problemOf(error);
      this.#shortage = isNoSpace(error) ? await Shortage.begin(this.#dir) : null;
    }
  }
}

/**
 * Creates a file, unlinks it, and then writes to it. Unless `syncs` is set, the data is discarded
 * before it reaches the disk, which spares flash storage. The write still tests the file system,
 * which must create the file and reserve the space.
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
