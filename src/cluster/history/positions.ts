/**
 * Compares two members' Raft logs by content. Raft assumes that an index and a term identify an
 * entry, but a voter whose disk was rolled back can write a different entry with the same index and
 * term. A *position* therefore has an index, its term, and the checksums of the last entries up to
 * that index. Pure.
 */
import type { Append, LogPosition } from '../../raft/message.ts';
import type { Index, LogReader } from '../../raft/types.ts';
import { checksumOf, checksumsUpTo } from './checksums.ts';

export function committedIndex(log: LogReader): Index {
  return Math.max(log.initialState().hard.commit, log.firstIndex() - 1);
}

export function positionAt(log: LogReader, index: Index): LogPosition {
  return { index, term: log.term(index) ?? 0, checksums: checksumsUpTo(log, index) };
}

export function samePosition(left: LogPosition, right: LogPosition): boolean {
  return (
    left.index === right.index &&
    left.term === right.term &&
    left.checksums.join() === right.checksums.join()
  );
}

/** Whether the log is known not to contain `position`. */
export function lacks(log: LogReader, position: LogPosition): boolean {
  const { index, term, checksums: theirs } = position;
  if (index === 0) return false;
  const isCompacted = index < log.firstIndex() - 1;
  if (isCompacted ? term > log.snapshot().meta.term : term !== log.term(index)) return true;
  return checksumsUpTo(log, index, theirs.length).some((own, at) => own !== theirs[at]);
}

/**
 * The first index at which a current leader's append contradicts this log in a way that Raft cannot
 * repair; null if there is none. An uncommitted entry of another term is no such conflict, because
 * Raft simply replaces it.
 */
export function conflictIndex(log: LogReader, append: Append): Index | null {
  const committed = committedIndex(log);
  const conflicts = (position: LogPosition): boolean => {
    const mustMatch = position.index <= committed || log.term(position.index) === position.term;
    return mustMatch && lacks(log, position);
  };
  const { prevIndex, prevTerm, prevChecksums = [] } = append;
  if (conflicts({ index: prevIndex, term: prevTerm, checksums: prevChecksums })) return prevIndex;
  for (const entry of append.entries) {
    const { index, term } = entry;
    if (index > log.lastIndex()) break;
    if (conflicts({ index, term, checksums: [checksumOf(entry)] })) return index;
  }
  return null;
}
