/** The frames of the control stream, which does not use gRPC. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { FrameReader, frameOf } from '../../../src/rpc/raft/frames.ts';

const MAX_BYTES = 300;

test('messages survive any split of the stream', () => {
  const message = fc.uint8Array({ maxLength: MAX_BYTES });
  fc.assert(
    fc.property(
      fc.array(message),
      fc.infiniteStream(fc.integer({ min: 1, max: 400 })),
      (all, cuts) => {
        const bytes = Buffer.concat(all.map(frameOf));
        const read: Buffer[] = [];
        const reader = new FrameReader(MAX_BYTES, (each) => read.push(Buffer.from(each)));
        let at = 0;
        for (const length of cuts) {
          if (at >= bytes.length) break;
          assert.ok(reader.push(bytes.subarray(at, at + length)));
          at += length;
        }
        assert.deepEqual(read, all.map(Buffer.from));
      },
    ),
    { seed: 7, numRuns: 200 },
  );
});

test('an oversized frame is rejected before its body arrives', () => {
  const read: number[] = [];
  const reader = new FrameReader(MAX_BYTES, (each) => read.push(each.length));

  const goes = reader.push(Buffer.concat([frameOf(new Uint8Array(MAX_BYTES)), Buffer.alloc(4, 1)]));

  assert.equal(goes, false);
  assert.deepEqual(read, [MAX_BYTES]);
});
