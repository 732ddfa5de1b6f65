/**
 * The Raft log: a stable part behind `LogReader` and an unstable part in memory.
 *
 * Invariant: handed <= committed <= lastIndex. `handed` is the last index handed to the caller to
 * be applied. Only durable entries are handed out.
 */
import { assert, defined } from '../../base/assert.ts';
import { LogRolledBack } from '../errors.ts';
import type { Entry, EntryId, Index, LogReader, Snapshot, Term } from '../types.ts';
import { Unstable } from './unstable.ts';

export const ENTRY_OVERHEAD_BYTES = 16;

/** The size of an entry for the limits on messages and in-flight windows. */
export function entryBytes(entry: Entry): number {
  return entry.data.length + ENTRY_OVERHEAD_BYTES;
}

/** Entries that came in a message, with the position they follow. */
export interface LogSlice {
  readonly prev: EntryId;
  readonly entries: readonly Entry[];
}

/** Whether indices are contiguous and terms never decrease. */
export function isValidSlice({ prev, entries }: LogSlice): boolean {
  return entries.every(({ index, term }, position) => {
    const before = entries[position - 1] ?? prev;
    return index === before.index + 1 && term >= before.term;
  });
}

export class RaftLog {
  readonly unstable: Unstable;
  readonly #storage: LogReader;
  #committed: Index;
  #handed: Index;

  /** Everything up to the newest snapshot counts as committed and applied. */
  constructor(storage: LogReader, commit: Index) {
    this.#storage = storage;
    this.unstable = new Unstable(storage.lastIndex() + 1);
    const snapshotIndex = storage.snapshot().meta.index;
    assert(storage.firstIndex() <= snapshotIndex + 1, 'entries behind the snapshot are missing');
    assert(commit <= storage.lastIndex(), 'the stored commit index lies beyond the stored log');
    this.#committed = Math.max(commit, snapshotIndex);
    this.#handed = snapshotIndex;
  }

  get committed(): Index {
    return this.#committed;
  }

  get handed(): Index {
    return this.#handed;
  }

  /** The last index known to be durable. */
  get stableIndex(): Index {
    return this.unstable.offset - 1;
  }

  firstIndex(): Index {
    const pending = this.unstable.snapshot;
    return pending === null ? this.#storage.firstIndex() : pending.meta.index + 1;
  }

  lastIndex(): Index {
    return this.unstable.lastIndex() ?? this.unstable.offset - 1;
  }

  lastTerm(): Term {
    return defined(this.term(this.lastIndex()), 'the term of the last entry');
  }

  lastId(): EntryId {
    return { term: this.lastTerm(), index: this.lastIndex() };
  }

  /** Undefined if `index` is compacted or beyond the end. */
  term(index: Index): Term | undefined {
    const isPending = index > this.stableIndex || index === this.unstable.snapshot?.meta.index;
    if (isPending) return this.unstable.term(index);
    if (index < this.firstIndex() - 1) return undefined;
    return index === 0 ? 0 : this.#storage.term(index);
  }

  matches(id: EntryId): boolean {
    return this.term(id.index) === id.term;
  }

  /** Whether a log that ends in `id` is at least as complete as this one. */
  isUpToDate(id: EntryId): boolean {
    const lastTerm = this.lastTerm();
    return id.term > lastTerm || (id.term === lastTerm && id.index >= this.lastIndex());
  }

  /** Entries from `low` on, at most `maxBytes` of them but at least one if there is any. */
  entriesFrom(low: Index, maxBytes: number): Entry[] {
    return this.slice(low, this.lastIndex() + 1, maxBytes);
  }

  /** Entries in [low, high), limited to `maxBytes` but at least one. */
  slice(low: Index, high: Index, maxBytes: number): Entry[] {
    if (low >= high) return [];
    assert(low >= this.firstIndex(), 'slice of a compacted part');
    assert(high <= this.lastIndex() + 1, 'slice beyond the end');
    const { offset } = this.unstable;
    const stored = low < offset ? this.#storage.entries(low, Math.min(high, offset), maxBytes) : [];
    // If `maxBytes` has cut the stored part short, adding entries from memory would leave a gap.
    const next = low + stored.length;
    if (next < offset) return stored;
    const all = stored.concat(this.unstable.slice(next, high));
    return all.slice(0, Math.max(1, stored.length, countWithin(all, maxBytes)));
  }

  /** Appends a leader's own entries. */
  append(entries: readonly Entry[]): void {
    const first = entries[0];
    if (first === undefined) return;
    assert(first.index > this.#committed, 'a committed entry would be overwritten');
    this.unstable.truncateAndAppend(entries);
  }

  /**
   * Appends the leader's entries if the logs match at `slice.prev`, and commits no further than
   * those entries. Returns the last matching index, or undefined if the logs do not match.
   */
  maybeAppend(slice: LogSlice, commit: Index): Index | undefined {
    assert(isValidSlice(slice), 'an append has a gap or a decreasing term');
    if (!this.matches(slice.prev)) return undefined;
    // Entries that are already here are skipped, so a delayed append truncates nothing.
    const conflict = this.findConflict(slice.entries);
    this.append(slice.entries.filter(({ index }) => conflict !== 0 && index >= conflict));
    const lastNew = (slice.entries.at(-1) ?? slice.prev).index;
    this.commitTo(Math.min(commit, lastNew));
    return lastNew;
  }

  /** The first of `entries` that this log lacks or holds with another term; 0 for none. */
  findConflict(entries: readonly Entry[]): Index {
    return entries.find((entry) => !this.matches(entry))?.index ?? 0;
  }

  /**
   * Another log has an entry of `term` at `index`, and the two logs may differ there. This returns
   * the last position at which they can still match: the last one, at or below `index`, whose term
   * is at most `term`. A position whose term is unknown counts as a possible match, and is returned
   * with term 0.
   */
  findConflictByTerm(index: Index, term: Term): EntryId {
    const at = (i: Index): EntryId => ({ index: i, term: this.term(i) ?? 0 });
    if (at(index).term <= term) return at(index);
    // Terms never decrease along the log, so bisect: `low` qualifies and `high` does not.
    let [low, high] = [0, index];
    while (high - low > 1) {
      const middle = low + Math.floor((high - low) / 2);
      if (at(middle).term <= term) low = middle;
      else high = middle;
    }
    return at(low);
  }

  /** The commit index never decreases. */
  commitTo(index: Index): void {
    const last = this.lastIndex();
    if (index > last) {
      throw new LogRolledBack(
        `commit ${index} lies beyond the end ${last} of the log: was the disk set back?`,
      );
    }
    this.#committed = Math.max(this.#committed, index);
  }

  /**
   * Commits up to `id.index`, but only if the entry there has the term `id.term`. A leader passes
   * its own term, because a quorum alone does not make an older entry safe (Figure 8 of the Raft
   * paper).
   */
  maybeCommit(id: EntryId): boolean {
    if (id.term === 0 || id.index <= this.#committed || !this.matches(id)) return false;
    this.commitTo(id.index);
    return true;
  }

  get hasNextCommitted(): boolean {
    return this.unstable.snapshot === null && this.#handed < this.#appliable();
  }

  /** Committed, durable entries that have not been handed out yet. */
  nextCommitted(maxBytes: number): Entry[] {
    if (!this.hasNextCommitted) return [];
    return this.slice(this.#handed + 1, this.#appliable() + 1, maxBytes);
  }

  handOutTo(index: Index): void {
    assert(this.#handed <= index && index <= this.#committed, 'only committed entries go out');
    this.#handed = index;
  }

  /** Whether an entry in (handed, committed] changes the configuration. */
  hasUnappliedConfChange(pageBytes: number): boolean {
    let low = Math.max(this.#handed + 1, this.firstIndex());
    while (low <= this.#committed) {
      const page = this.slice(low, this.#committed + 1, pageBytes);
      if (page.some((entry) => entry.type === 'conf-change')) return true;
      low += page.length;
    }
    return false;
  }

  /** Replaces the log with a received snapshot. */
  restore(snapshot: Snapshot): void {
    assert(snapshot.meta.index > this.#committed, 'a snapshot must not take the log back');
    this.#committed = snapshot.meta.index;
    this.unstable.restore(snapshot);
  }

  /** The snapshot for a follower that needs compacted entries. */
  snapshot(): Snapshot {
    return this.unstable.snapshot ?? this.#storage.snapshot();
  }

  #appliable(): Index {
    return Math.min(this.#committed, this.stableIndex);
  }
}

/** The length of the longest prefix that fits in `maxBytes`. */
function countWithin(entries: readonly Entry[], maxBytes: number): number {
  let remaining = maxBytes;
  const excess = entries.findIndex((entry) => {
    remaining -= entryBytes(entry);
    return remaining < 0;
  });
  return excess === -1 ? entries.length : excess;
}
