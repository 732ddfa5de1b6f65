/**
 * Small marker files in the data directory.
 * - `aside` and `rolled-back` are written by the agent. They say why this node takes no part in the
 *   cluster, so that `status` can report that even while no agent runs.
 * - `moved` is created by an operator who has moved the data to this machine. It confirms that the
 *   previous machine is permanently off.
 * - `recent-vips` says when the cluster last held each control-plane VIP (vip/recent-vips.ts).
 */

import { existsSync, rmSync, writeFileSync } from 'node:fs';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { optionalText } from '../base/optional-files.ts';

const NOTE = 'aside';
const WORD = 'moved';
/**
 * The file that says that the Raft log was rolled back to an earlier state. Unlike the file
 * `aside`, it is not cleared when the next agent starts, because that agent will find the same log
 * and fail in the same way.
 */
const ROLLBACK = 'rolled-back';
const RECENT_VIPS = 'recent-vips';

/** The names of these files, for wiping a node. */
export const asideFiles: readonly string[] = [NOTE, WORD, ROLLBACK, RECENT_VIPS];

/** Why the last agent did not participate, in one line; null if it did. */
export function asideReason(dataDir: string): string | null {
  return read(join(dataDir, NOTE)) ?? rollbackReason(dataDir);
}

export function rollbackReason(dataDir: string): string | null {
  return read(join(dataDir, ROLLBACK));
}

/** Records why this node is not participating. Null clears the record. */
export function noteAside(dataDir: string, reason: string | null): void {
  write(join(dataDir, NOTE), reason);
}

/**
 * Records that the Raft log was rolled back to an earlier state, for example by a restore of the
 * disk. `reason` describes that and says what to do. Null clears the record.
 */
export function noteRollback(dataDir: string, reason: string | null): void {
  write(join(dataDir, ROLLBACK), reason);
}

/**
 * The marker that says that this node's log has diverged from the cluster's. It is kept in the
 * directory of the Raft log, so that it is moved or deleted along with that log.
 */
const DIVERGED = 'diverged';

/**
 * Whether this node's log has been marked as diverged: it has entries that the rest of the cluster
 * has lost, so it must not be overwritten.
 */
export function hasDiverged(raftDir: string): boolean {
  return existsSync(join(raftDir, DIVERGED));
}

export function noteDiverged(raftDir: string, isDiverged: boolean): void {
  write(join(raftDir, DIVERGED), isDiverged ? 'see `holdfast status`' : null);
}

/**
 * The file `recent-vips`, which is written in the background. A failed or torn write only makes the
 * next claim a first claim.
 */
export function recentVipsFile(dataDir: string): {
  read(): string | null;
  write(text: string): void;
} {
  const path = join(dataDir, RECENT_VIPS);
  let writes: Promise<void> = Promise.resolve();
  return {
    read: () => read(path),
    write(text) {
      writes = writes.then(() => writeFile(path, text, { mode: 0o600 })).catch(() => undefined);
    },
  };
}

/** Call this if the hosts that last held the VIPs are no longer known to this member. */
export function forgetRecentVips(dataDir: string): void {
  write(join(dataDir, RECENT_VIPS), null);
}

function write(path: string, reason: string | null): void {
  try {
    if (reason !== null) writeFileSync(path, `${reason}\n`, { mode: 0o600 });
    else if (existsSync(path)) rmSync(path);
  } catch {
    // The disk is full or read-only. The failure is ignored, because the reason why this node takes
    // no part is also in the agent's log.
  }
}

/** The file that an operator creates to confirm that the previous machine is permanently off. */
export function moveMarkerPath(dataDir: string): string {
  return join(dataDir, WORD);
}

/**
 * Whether an operator has confirmed the move by creating the `moved` file. The file is deleted, so
 * that it confirms only one move.
 */
export function consumeMoveMarker(dataDir: string): boolean {
  if (read(moveMarkerPath(dataDir)) === null) return false;
  forgetRecentVips(dataDir);
  rmSync(moveMarkerPath(dataDir), { force: true });
  return true;
}

function read(path: string): string | null {
  return optionalText(path)?.trim() ?? null;
}
