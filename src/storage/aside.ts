/**
 * Marker files in the data directory: why the node is not participating, for `status` without
 * an agent, and the operator's confirmation that the data's previous machine is permanently off.
 */
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const NOTE = 'aside';
const WORD = 'moved';
/** Unlike the note, it outlasts the start of the next agent, which will fail in the same way. */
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

/** Records that the log was rolled back, and the remedy. Null clears the record. */
export function noteRollback(dataDir: string, reason: string | null): void {
  write(join(dataDir, ROLLBACK), reason);
}

/** In the directory of the Raft log, so that it goes wherever that log goes. */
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
