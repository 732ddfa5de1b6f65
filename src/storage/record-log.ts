/**
 * Verifies LevelDB's record files (journals and the MANIFEST) before LevelDB opens them. LevelDB
 * silently drops a corrupt record and others after it, so a flipped bit would lose acknowledged
 * votes and entries. This reader reports the corruption instead. It tolerates only a truncated last
 * record, because a crash during a write can leave one.
 *
 * A record file consists of blocks of 32 KiB. Each record is stored as one or more fragments, and
 * no fragment crosses a block boundary. A fragment has a masked CRC-32C (4 bytes), a length (2
 * bytes), a type (1 byte) and the payload. See LevelDB's doc/log_format.md.
 */
import { maskedCrc32c } from './crc32c.ts';

const BLOCK_BYTES = 32 * 1024;
const HEADER_BYTES = 7;

/** Types of fragments: a whole record, or a part of one. */
const FULL = 1;
const LAST = 4;

export interface RecordLog {
  /** The whole records, in order. */
  readonly records: readonly Uint8Array[];
  /**
   * The offset of the first corrupt fragment; null if there is none. A last record that a crash has
   * cut short does not count.
   */
  readonly damagedAt: number | null;
}

interface Fragment {
  /** Where its header begins. */
  readonly start: number;
  /** Its end according to its length field, possibly beyond the block or the file. */
  readonly end: number;
}

export function readRecordLog(file: Uint8Array): RecordLog {
  const records: Uint8Array[] = [];
  let parts: Uint8Array[] = [];
  let at = 0;
  for (;;) {
    const fragment = fragmentAt(file, at);
    if (fragment === null) return { records, damagedAt: null };
    const { start, end } = fragment;
    if (!isWhole(file, fragment)) {
      const damagedAt = isTorn(file, fragment) ? null : start;
      return { records, damagedAt };
    }
    parts.push(file.subarray(start + HEADER_BYTES, end));
    const type = file[start + 6] ?? 0;
    if (type === FULL || type === LAST) {
      records.push(
        parts.length === 1 ? file.subarray(start + HEADER_BYTES, end) : Buffer.concat(parts),
      );
      parts = [];
    }
    at = end;
  }
}

/**
 * Returns the next fragment at or after the offset `at`, or null if the file ends before that
 * fragment's header is complete.
 */
function fragmentAt(file: Uint8Array, at: number): Fragment | null {
  const blockLeft = BLOCK_BYTES - (at % BLOCK_BYTES);
  const start = blockLeft < HEADER_BYTES ? at + blockLeft : at;
  if (start + HEADER_BYTES > file.length) return null;
  const length = (file[start + 4] ?? 0) | ((file[start + 5] ?? 0) << 8);
  return { start, end: start + HEADER_BYTES + length };
}

function blockEndOf({ start }: Fragment): number {
  return start - (start % BLOCK_BYTES) + BLOCK_BYTES;
}

function isWhole(file: Uint8Array, fragment: Fragment): boolean {
  const { start, end } = fragment;
  return end <= file.length && end <= blockEndOf(fragment) && checksumHolds(file, start, end);
}

/** The checksum covers the type and the payload. */
function checksumHolds(file: Uint8Array, start: number, end: number): boolean {
  const view = new DataView(file.buffer, file.byteOffset, file.byteLength);
  return view.getUint32(start, true) === maskedCrc32c(file.subarray(start + 6, end));
}

/**
 * Whether an invalid fragment could be the result of a crash while it was being written, and so
 * need not be corruption.
 */
function isTorn(file: Uint8Array, fragment: Fragment): boolean {
  const blockEnd = blockEndOf(fragment);
  if (fragment.end > blockEnd) return isUnwritten(file, { ...fragment, end: blockEnd });
  if (fragment.end > file.length) return !isFollowed(file, fragment);
  return isUnwritten(file, fragment);
}

/**
 * Whether a power failure explains the fragment: the file was extended but the data was never
 * written, so it contains only zeros from some point in this fragment on.
 */
function isUnwritten(file: Uint8Array, { start, end }: Fragment): boolean {
  let lastByte = file.length - 1;
  while (lastByte >= start && file[lastByte] === 0) lastByte--;
  return lastByte < end && file.length - 1 - lastByte >= HEADER_BYTES;
}

/**
 * A fragment that extends beyond the end of the file looks like a write that a crash cut short.
 * This returns true if its length field is corrupt instead. Two signs show that: the checksum
 * matches the bytes that are present, or valid fragments follow.
 */
function isFollowed(file: Uint8Array, { start }: Fragment): boolean {
  if (checksumHolds(file, start, file.length)) return true;
  for (let at = start + HEADER_BYTES; at + HEADER_BYTES <= file.length; at++) {
    const type = file[at + 6] ?? 0;
    if (type < FULL || type > LAST) continue;
    const next = fragmentAt(file, at);
    if (next !== null && next.start === at && isWhole(file, next)) return true;
  }
  return false;
}
