/**
 * Replaces a file atomically: writes a draft with mode 0600 next to it, and renames the draft.
 * After a crash the file has its old or its new content. Writes to one path must not overlap.
 */
import { closeSync, fsyncSync, openSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { open, rename, rm, writeFile } from 'node:fs/promises';
import { dirname } from 'node:path';

export interface AtomicWriteOptions {
  /**
   * What is flushed to disk with fsync. The default is `file`, the new content. With `directory`,
   * the rename is flushed too, so that a power failure cannot bring the old file back.
   */
  readonly sync?: 'nothing' | 'file' | 'directory';
  readonly draft?: string;
}

const draftOptions = { mode: 0o600, flag: 'wx' } as const;

export function draftOf(path: string): string {
  return `${path}.new`;
}

export async function writeAtomically(
  path: string,
  data: string | Uint8Array,
  { sync = 'file', draft = draftOf(path) }: AtomicWriteOptions = {},
): Promise<void> {
  await rm(draft, { force: true });
  try {
    await writeFile(draft, data, { ...draftOptions, flush: sync !== 'nothing' });
    await rename(draft, path);
  } catch (error) {
    await rm(draft, { force: true });
    throw error;
  }
  if (sync !== 'directory') return;
  const directory = await open(dirname(path), 'r');
  await directory.sync().finally(() => directory.close());
}

export function writeAtomicallySync(
  path: string,
  data: string,
  { sync = 'file', draft = draftOf(path) }: AtomicWriteOptions = {},
): void {
  rmSync(draft, { force: true });
  try {
    writeFileSync(draft, data, { ...draftOptions, flush: sync !== 'nothing' });
    renameSync(draft, path);
  } catch (error) {
    rmSync(draft, { force: true });
    throw error;
  }
  if (sync === 'directory') syncDirectory(dirname(path));
}

export function syncDirectory(path: string): void {
  const directory = openSync(path, 'r');
  try {
    fsyncSync(directory);
  } finally {
    closeSync(directory);
  }
}
