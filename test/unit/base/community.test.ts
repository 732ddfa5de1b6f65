/** The text forms of BGP communities. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCommunity } from '../../../src/base/community.ts';

test('standard, large and well-known communities are parsed', () => {
  assert.deepEqual(parseCommunity('65535:0'), [65535, 0]);
  assert.deepEqual(parseCommunity('4294967295:0:1'), [4294967295, 0, 1]);
  assert.deepEqual(parseCommunity('no-export'), [0xffff, 0xff01]);
});

test('malformed and out-of-range communities are rejected', () => {
  for (const text of ['', '1', '1:', '65536:1', '1:2:4294967296', '1:2:3:4', '-1:2', 'toString']) {
    assert.equal(parseCommunity(text), null, text);
  }
});
