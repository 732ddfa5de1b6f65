/** Builds small files in LevelDB's formats, for which the product has readers but no encoders. */
import { maskedCrc32c } from '../../src/storage/crc32c.ts';

function checksumOf(bytes: Uint8Array): Buffer {
  const checksum = Buffer.alloc(4);
  checksum.writeUInt32LE(maskedCrc32c(bytes));
  return checksum;
}

/** A fragment of a LevelDB journal. Type 1 is a whole record, 2 its first part and 4 its last. */
export function fragment(type: number, payload: Uint8Array): Buffer {
  const typed = Buffer.of(type, ...payload);
  return Buffer.concat([checksumOf(typed), Buffer.of(payload.length, 0), typed]);
}

/** A LevelDB table whose only block serves as both of its indexes, and has a correct checksum. */
export function tableWith(index: Buffer): Buffer {
  const block = Buffer.concat([index.subarray(0, 127), Buffer.of(0)]);
  const footer = Buffer.alloc(48);
  footer.set([0, block.length - 1, 0, block.length - 1]);
  footer.writeBigUInt64LE(0xdb4775248b80fb57n, 40);
  return Buffer.concat([block, checksumOf(block), footer]);
}
