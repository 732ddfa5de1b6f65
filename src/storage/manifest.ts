/**
 * Reads the list of a store's files from LevelDB's MANIFEST, so that we can check that they exist.
 * LevelDB ignores a missing journal (its write-ahead log), and treats a truncated MANIFEST as an
 * older one. In both cases it would silently open a store that has lost recent writes.
 *
 * Format: a record file (see record-log.ts), in which each record is a change to the set of files
 * (LevelDB's db/version_edit.cc).
 */
import { dataCorrupt } from './refusals.ts';
import { VarintReader } from './varint-reader.ts';

export interface StoreFiles {
  /**
   * The number of the oldest journal whose writes are not yet in the tables. That file has the only
   * copy of those writes, so it must exist for as long as the MANIFEST names it.
   */
  readonly journal: number;
  /**
   * The numbers of the tables in use. A crash may leave other table files behind, which the
   * MANIFEST does not list and which may be incomplete.
   */
  readonly tables: ReadonlySet<number>;
}

/** Tags of the fields of a change. */
const tags = {
  comparator: 1,
  journal: 2,
  nextFile: 3,
  lastSequence: 4,
  compactPointer: 5,
  deletedFile: 6,
  newFile: 7,
  previousJournal: 9,
} as const;

/** @throws OperatingError `data-corrupt` */
export function readManifest(records: readonly Uint8Array[]): StoreFiles {
  const tables = new Set<number>();
  let journal = 0;
  for (const record of records) {
    const reader = new VarintReader(record);
    while (!reader.done) {
      switch (reader.number()) {
        case tags.comparator:
          reader.skipBytes();
          break;
        case tags.journal:
          journal = reader.number();
          break;
        case tags.nextFile:
        case tags.lastSequence:
        case tags.previousJournal:
          reader.number();
          break;
        case tags.compactPointer:
          reader.number();
          reader.skipBytes();
          break;
        case tags.deletedFile:
          reader.number();
          tables.delete(reader.number());
          break;
        case tags.newFile:
          tables.add(newTable(reader));
          break;
        default:
          throw dataCorrupt('the MANIFEST contains an unknown field');
      }
    }
  }
  return { journal, tables };
}

/** Reads a table's level, number, size, first key and last key, and returns the number. */
function newTable(reader: VarintReader): number {
  reader.number();
  const table = reader.number();
  reader.number();
  reader.skipBytes();
  reader.skipBytes();
  return table;
}
