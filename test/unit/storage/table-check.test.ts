/** A LevelDB table whose checksums are correct can still have an index that cannot be read. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { damagedBlock } from '../../../src/storage/table-check.ts';
import { tableWith } from '../../fuzz/leveldb-files.ts';

test('an index that is too short for its number of restart offsets is reported as damaged', () => {
  assert.equal(damagedBlock(tableWith(Buffer.alloc(4))), null);
  for (const size of [0, 1, 2, 3]) assert.equal(damagedBlock(tableWith(Buffer.alloc(size))), 0);
});
