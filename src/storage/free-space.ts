/**
 * Handles a full disk. A write that fails with ENOSPC may leave an incomplete record in LevelDB's
 * journal, and LevelDB would append further records after it. So the store is closed immediately,
 * and reopened once there is free space. Reopening repairs the end of the journal, as after a
 * crash. The writes that were not acknowledged are then repeated.
 *
 * Only a full disk is handled like this. A sync that fails for any other reason is never retried,
 * because the state on disk is then unknown.
 */
import { statfs } from 'node:fs/promises';
import { type Clock, type Millis, sleep } from '../base/clock.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import { openStore, type Store } from './data-dir.ts';

/**
 * The space that LevelDB may need to open a store: it rewrites its journal as a table, and writes a
 * new MANIFEST.
 */
export const NEEDED_BYTES = 4 * 1024 * 1024;
const POLL_EVERY_MS: Millis = 500;

export const NO_SPACE = 'there is no space left on the disk of its log';

/** LevelDB reports ENOSPC and EDQUOT only as `strerror` text. */
const words = /No space left on device|Disk quota exceeded/i;

export function isNoSpace(error: unknown): boolean {
  for (let cause = error; cause instanceof Error; cause = cause.cause) {
    if (words.test(cause.message)) return true;
  }
  return false;
}

/**
 * Opens the store of `dir` as soon as there is enough free space.
 *
 * @param isOver is called regularly while waiting, and cancels the wait by returning true
 * @throws OperatingError as `openStore` does, and `data-full` if the wait is canceled
 */
export async function openWithFreeSpace(
  dir: string,
  clock: Clock,
  isOver: () => boolean,
): Promise<Store> {
  const shortage = await Shortage.begin(dir);
  for (;;) {
    if (isOver()) throw stillFull(dir);
    if (await shortage.hasEnded()) {
      try {
        return await openStore(dir, false);
      } catch (error) {
        // Keep trying if the disk is still full. Do the same if the store is locked, because a
        // `status` command may hold the lock briefly.
        if (!isNoSpace(error) && errorCode(error) !== 'data-locked') throw error;
      }
    }
    await sleep(clock, POLL_EVERY_MS);
  }
}

/** A disk that was found full. It counts as full until it has enough space to reopen the store. */
export class Shortage {
  readonly #dir: string;
  #leastFreeBytes = Number.POSITIVE_INFINITY;

  private constructor(dir: string) {
    this.#dir = dir;
  }

  static async begin(dir: string): Promise<Shortage> {
    const shortage = new Shortage(dir);
    await shortage.hasEnded().catch(() => false);
    return shortage;
  }

  /**
   * Whether the disk has enough space again. That is so if `bavail` shows enough, or if `bfree` has
   * grown by enough since the disk was fullest. The second test is needed because `bavail` omits
   * the blocks that are reserved for root, so it can stay at zero although files have been deleted.
   */
  async hasEnded(): Promise<boolean> {
    const { bavail, bfree, bsize } = await statfs(this.#dir);
    this.#leastFreeBytes = Math.min(this.#leastFreeBytes, bfree * bsize);
    return Math.max(bavail * bsize, bfree * bsize - this.#leastFreeBytes) >= NEEDED_BYTES;
  }
}

function stillFull(dir: string): OperatingError {
  return new OperatingError({
    code: 'data-full',
    message: `there is no space left on the disk of ${dir}`,
    hint: 'free disk space: `df`',
  });
}
