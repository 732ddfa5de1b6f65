/**
 * Verifies the checksums of a LevelDB table (.ldb), which LevelDB does only when it compacts. Our
 * values have checksums of their own, but LevelDB's keys and sequence numbers between them do not.
 * A bit flipped in those could bring back an older value of a key, such as a vote.
 *
 * Format: blocks, each followed by a type (1 byte) and a masked CRC-32C (4); a footer of 48 bytes
 * with the locations of two index blocks and a magic number (LevelDB's doc/table_format.md).
 */
import { maskedCrc32c } from './crc32c.ts';
import { VarintReader } from './varint-reader.ts';

const FOOTER_BYTES = 48;
const TRAILER_BYTES = 5;
/** Even an empty block ends with the number of its restart offsets. */
const RESTART_COUNT_BYTES = 4;
const MAGIC = 0xdb4775248b80fb57n;

interface Block {
  readonly offset: number;
  /** Without its trailer. */
  readonly size: number;
}

/**
 * The offset of the first corrupt block; null if there is none.
 *
 * @throws OperatingError `data-corrupt` for an index that cannot be read.
 */
export function damagedBlock(table: Uint8Array): number | null {
  const footer = table.length - FOOTER_BYTES;
  if (footer < 0) return 0;
  const view = viewOf(table);
  if (view.getBigUint64(table.length - 8, true) !== MAGIC) return footer;
  const places = new VarintReader(table.subarray(footer, table.length - 8));
  // The first index lists the metadata blocks, the second the data blocks.
  for (const index of [readPlace(places), readPlace(places)]) {
    if (index.size < RESTART_COUNT_BYTES || !isWhole(table, index)) return index.offset;
    const damaged = listed(table, index).find((block) => !isWhole(table, block));
    if (damaged !== undefined) return damaged.offset;
  }
  return null;
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function readPlace(reader: VarintReader): Block {
  return { offset: reader.number(), size: reader.number() };
}

function isWhole(table: Uint8Array, { offset, size }: Block): boolean {
  const end = offset + size + TRAILER_BYTES;
  if (end > table.length - FOOTER_BYTES) return false;
  // The checksum covers the type too.
  const stored = viewOf(table).getUint32(end - 4, true);
  return stored === maskedCrc32c(table.subarray(offset, end - 4));
}

/** The blocks listed in an index block: key and block handle entries, then restart offsets. */
function listed(table: Uint8Array, { offset, size }: Block): readonly Block[] {
  const index = table.subarray(offset, offset + size);
  const restarts = viewOf(index).getUint32(size - RESTART_COUNT_BYTES, true);
  const reader = new VarintReader(index.subarray(0, size - 4 * (restarts + 1)));
  const places: Block[] = [];
  while (!reader.done) {
    // The lengths of the shared key prefix, the rest of the key, and the block handle.
    reader.number();
    const rest = reader.number();
    reader.number();
    reader.skip(rest);
    places.push(readPlace(reader));
  }
  return places;
}
