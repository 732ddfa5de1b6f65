/**
 * The checksums of the Raft log's entries, by which members compare their logs. When a Raft
 * snapshot replaces old entries, it keeps their checksums. They are in a field of their own, which
 * is no part of the replicated state. Pure.
 */
import { crc32 } from 'node:zlib';
import { CompactedEntries } from '../../../proto/gen/state.ts';
import { MAX_CHECKSUMS } from '../../raft/message.ts';
import type { Entry, Index, LogReader, Snapshot } from '../../raft/types.ts';

/** The most checksums that a Raft snapshot keeps. They make it up to 128 KiB larger. */
export const MAX_COMPACTED_CHECKSUMS = 32_768;
const CHECKSUM_BYTES = 4;

const ofEntries = new WeakMap<Entry, number>();
const ofSnapshots = new WeakMap<Uint8Array, Buffer>();

export function checksumOf(entry: Entry): number {
  let checksum = ofEntries.get(entry);
  if (checksum === undefined) {
    checksum = (crc32(entry.data) + (entry.term >>> 0)) >>> 0;
    ofEntries.set(entry, checksum);
  }
  return checksum;
}

/**
 * The checksums of the last `limit` entries up to `index`, newest first. The list is shorter if the
 * older ones are no longer known.
 */
export function checksumsUpTo(log: LogReader, index: Index, limit = MAX_CHECKSUMS): number[] {
  if (index > log.lastIndex()) return [];
  const first = Math.max(log.firstIndex(), index - limit + 1);
  const entries = first > index ? [] : log.entries(first, index + 1, Number.POSITIVE_INFINITY);
  const checksums = entries.map(checksumOf).reverse();
  if (checksums.length === limit) return checksums;
  const snapshot = log.snapshot();
  const compacted = compactedIn(snapshot);
  let offset = (snapshot.meta.index - index + checksums.length) * CHECKSUM_BYTES;
  while (checksums.length < limit && offset + CHECKSUM_BYTES <= compacted.length) {
    checksums.push(compacted.readUInt32LE(offset));
    offset += CHECKSUM_BYTES;
  }
  return checksums;
}

/** Returns the snapshot with the checksums of the entries that it is about to replace in `log`. */
export function withChecksums(snapshot: Snapshot, log: LogReader): Snapshot {
  const { meta, data } = snapshot;
  const all = checksumsUpTo(log, meta.index, MAX_COMPACTED_CHECKSUMS);
  const checksums = Buffer.alloc(all.length * CHECKSUM_BYTES);
  all.forEach((checksum, at) => void checksums.writeUInt32LE(checksum, at * CHECKSUM_BYTES));
  return { meta, data: Buffer.concat([data, CompactedEntries.encode({ checksums }).finish()]) };
}

function compactedIn({ data }: Snapshot): Buffer {
  let compacted = ofSnapshots.get(data);
  if (compacted === undefined) {
    const { buffer, byteOffset, length } = CompactedEntries.decode(data).checksums;
    compacted = Buffer.from(buffer, byteOffset, length);
    ofSnapshots.set(data, compacted);
  }
  return compacted;
}
