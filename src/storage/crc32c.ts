/**
 * CRC-32C (Castagnoli, as in RFC 3720 appendix B.4). It detects every single flipped bit, and every
 * burst of errors up to 32 bits long. This simple implementation looks up one byte at a time in a
 * table, which is fast enough because Holdfast's Raft log is small.
 */

const POLYNOMIAL = 0x82f63b78;

const table: Uint32Array = makeTable();

function makeTable(): Uint32Array {
  const result = new Uint32Array(256);
  for (let byte = 0; byte < 256; byte++) {
    let crc = byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? POLYNOMIAL : 0);
    result[byte] = crc >>> 0;
  }
  return result;
}

/** The checksum of `bytes`, continuing from `previous` (0 for the first part). */
export function crc32c(bytes: Uint8Array, previous = 0): number {
  let crc = ~previous;
  // Loop by index, because an iterator would be several times slower. That matters for a large
  // spec, which can be half a megabyte.
  let at = 0;
  while (at < bytes.length) crc = (table[(crc ^ (bytes[at++] ?? 0)) & 0xff] ?? 0) ^ (crc >>> 8);
  return ~crc >>> 0;
}

const MASK_DELTA = 0xa282ead8;

/**
 * Returns the checksum in the form that LevelDB stores, rotated and offset by a constant. LevelDB
 * masks it like this because a CRC works poorly on data that itself contains plain CRCs.
 */
export function maskedCrc32c(bytes: Uint8Array): number {
  const crc = crc32c(bytes);
  return (((crc >>> 15) | (crc << 17)) + MASK_DELTA) >>> 0;
}
