/** Reason codes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { connectionRefused, hasCode } from '../../../src/cluster/reasons.ts';

test('the code decides, whatever the text says', () => {
  assert.ok(hasCode({ code: 'disk-unwritable', reason: 'reworded' }, 'disk-unwritable'));
  assert.ok(!hasCode({ ...connectionRefused(6443), code: 'newer' }, 'connection-refused'));
});
