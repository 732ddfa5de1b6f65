/**
 * Small marker files in the data directory. `aside` and `rolled-back` say why this node takes no
 * part in the cluster, so that `status` can report that without an agent. An operator creates
 * `moved` after moving the data to another machine, to confirm that the previous machine is
 * permanently off.
 */
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const NOTE = 'aside';
const WORD = 'moved';
/**
 * Unlike the file `aside`, this one is not cleared when the next agent starts, because that agent
 * will fail in the same way.
 */
const ROLLBACK = 'rolled-back';

/** The names of these files, for wiping a node. */
export const asideFiles: readonly string[] = [NOTE, WORD, ROLLBACK];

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
 * Records that the Raft log was rolled back to an earlier state, as by a restore of the disk, and
 * the remedy. Null clears the record.
 */
export function noteRollback(dataDir: string, reason: string | null): void {
  write(join(dataDir, ROLLBACK), reason);
}

/**
 * This marker is in the directory of the Raft log, so that it is moved or deleted along with that
 * log.
 */
const DIVERGED = 'diverged';

/** Whether the log has entries that the cluster has lost, and must stay as it is. */
export function hasDiverged(raftDir: string): boolean {
  return existsSync(join(raftDir, DIVERGED));
}

export function noteDiverged(raftDir: string, isDiverged: boolean): void {
  write(join(raftDir, DIVERGED), isDiverged ? 'see `holdfast status`' : null);
}

function write(path: string, reason: string | null): void {
  try {
    if (reason !== null) writeFileSync(path, `${reason}\n`, { mode: 0o600 });
    else if (existsSync(path)) rmSync(path);
  } catch {
    // The disk is full or read-only. The reason is also logged.
  }
}

/** The file that an operator creates to confirm that the previous machine is permanently off. */
export function moveMarkerPath(dataDir: string): string {
  return join(dataDir, WORD);
}

/** Whether the move was confirmed. Consumes the confirmation. */
export function consumeMoveMarker(dataDir: string): boolean {
  const reported = read(moveMarkerPath(dataDir)) !== null;
  if (reported) rmSync(moveMarkerPath(dataDir), { force: true });
  return reported;
}

function read(path: string): string | null {
  try {
    return readFileSync(path, 'utf8').trim();
  } catch {
    // The file is missing, or this user cannot read it.
    return null;
  }
}
