/**
 * Verifies the checksums of a LevelDB table (.ldb), which LevelDB itself does only when it
 * compacts. Our values have checksums of their own, but those do not cover the keys and sequence
 * numbers that LevelDB stores around them. A flipped bit there could bring back an older value of a
 * key, such as an earlier vote.
 *
 * A table consists of blocks, each followed by a type (1 byte) and a masked CRC-32C (4 bytes). It
 * ends with a footer of 48 bytes, which has the locations of two index blocks and a magic number.
 * See LevelDB's doc/table_format.md.
 */
import { maskedCrc32c } from './crc32c.ts';
import { VarintReader } from './varint-reader.ts';

const FOOTER_BYTES = 48;
const TRAILER_BYTES = 5;
/**
 * Every block ends with a list of offsets (LevelDB's "restart points") and their count. The count
 * takes this many bytes, so no valid block is shorter.
 */
const RESTART_COUNT_BYTES = 4;
const MAGIC = 0xdb4775248b80fb57n;

interface Block {
  readonly offset: number;
  /** The block's size, without the type and the checksum that follow it. */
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

/**
 * Returns the blocks that an index block lists. An index block consists of entries, each with a key
 * and the location of a block, followed by the offsets of its restart points.
 */
function listed(table: Uint8Array, { offset, size }: Block): readonly Block[] {
  const index = table.subarray(offset, offset + size);
  const restarts = viewOf(index).getUint32(size - RESTART_COUNT_BYTES, true);
  const reader = new VarintReader(index.subarray(0, size - 4 * (restarts + 1)));
  const places: Block[] = [];
  while (!reader.done) {
    // Each entry starts with three lengths: that of the prefix that its key shares with the
    // previous key, that of the rest of the key, and that of the block's location.
    reader.number();
    const rest = reader.number();
    reader.number();
    reader.skip(rest);
    places.push(readPlace(reader));
  }
  return places;
}
