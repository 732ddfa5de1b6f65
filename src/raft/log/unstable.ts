/**
 * The tail of the log that is not durable yet. Entries and received snapshots pass through two
 * stages: queued for the next Ready, then being written, until storage acknowledges them.
 *
 *   durable │ writing │ queued
 *           ▲ offset  ▲ offsetInProgress
 *
 * Invariants: indices are contiguous from `offset` through both stages. At most one stage has a
 * snapshot, and while one does, it replaces everything stored up to its index.
 */
import { assert } from '../../base/assert.ts';
import type { Entry, EntryId, Index, Snapshot, Term } from '../types.ts';

interface Stage {
  snapshot: Snapshot | null;
  readonly entries: Entry[];
}

export class Unstable {
  #writing: Stage = { snapshot: null, entries: [] };
  #queued: Stage = { snapshot: null, entries: [] };
  /** The index after the last entry of the log. `offset` and `offsetInProgress` derive from it. */
  #end: Index;

  /** `offset` is the index after the last durable entry. */
  constructor(offset: Index) {
    this.#end = offset;
  }

  get offset(): Index {
    return this.#end - this.length;
  }

  get offsetInProgress(): Index {
    return this.#end - this.#queued.entries.length;
  }

  get snapshot(): Snapshot | null {
    return this.#queued.snapshot ?? this.#writing.snapshot;
  }

  get length(): number {
    return this.#writing.entries.length + this.#queued.entries.length;
  }

  /** Whether the whole log is durable. */
  get isEmpty(): boolean {
    return this.length === 0 && this.snapshot === null;
  }

  /** The last index of the log. Undefined if the whole log is durable, so that storage has it. */
  lastIndex(): Index | undefined {
    return this.isEmpty ? undefined : this.#end - 1;
  }

  /** The term of the pending entry or snapshot at `index`. */
  term(index: Index): Term | undefined {
    const meta = this.snapshot?.meta;
    return meta?.index === index ? meta.term : this.#entryAt(index)?.term;
  }

  /** Entries in [low, high), which must all be pending. */
  slice(low: Index, high: Index): Entry[] {
    const { offset } = this;
    assert(offset <= low && low <= high && high <= this.#end, 'slice outside the unstable part');
    return this.#writing.entries.concat(this.#queued.entries).slice(low - offset, high - offset);
  }

  /** Whether anything is queued. */
  get hasNext(): boolean {
    return this.#queued.entries.length > 0 || this.#queued.snapshot !== null;
  }

  nextEntries(): Entry[] {
    return [...this.#queued.entries];
  }

  nextSnapshot(): Snapshot | null {
    return this.#queued.snapshot;
  }

  /** Everything queued was submitted to storage. */
  acceptInProgress(): void {
    if (!this.hasNext) return;
    const entries = this.#writing.entries.concat(this.#queued.entries);
    this.#writing = { snapshot: this.snapshot, entries };
    this.#queued = { snapshot: null, entries: [] };
  }

  /** Storage has everything up to `id`. Ignored if that entry was replaced in the meantime. */
  stableTo(id: EntryId): void {
    if (this.#entryAt(id.index)?.term !== id.term) return;
    for (const { entries } of [this.#writing, this.#queued]) {
      entries.splice(0, countBelow(entries, id.index + 1));
    }
  }

  /** Storage has the snapshot at `index`. A newer snapshot stays pending. */
  stableSnapshotTo(index: Index): void {
    for (const stage of [this.#writing, this.#queued]) {
      if (stage.snapshot?.meta.index === index) stage.snapshot = null;
    }
  }

  /** Replaces the whole log with `snapshot`. */
  restore(snapshot: Snapshot): void {
    this.#writing = { snapshot: null, entries: [] };
    this.#queued = { snapshot, entries: [] };
    this.#end = snapshot.meta.index + 1;
  }

  /** Makes `tail` the end of the log, replacing all entries from its first index on. */
  truncateAndAppend(tail: readonly Entry[]): void {
    const from = tail[0]?.index ?? this.#end;
    assert(from <= this.#end, 'a gap in the log');
    for (const { entries } of [this.#writing, this.#queued]) {
      entries.length = countBelow(entries, from);
    }
    for (const entry of tail) this.#queued.entries.push(entry);
    this.#end = from + tail.length;
  }

  #entryAt(index: Index): Entry | undefined {
    if (index < this.offset) return undefined;
    return (
      this.#writing.entries[index - this.offset] ??
      this.#queued.entries[index - this.offsetInProgress]
    );
  }
}

function countBelow(entries: readonly Entry[], index: Index): number {
  return entries.findLastIndex((entry) => entry.index < index) + 1;
}
