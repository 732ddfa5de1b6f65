/** Reason codes, and their compatibility with members that know only the text. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { connectionRefused, diskUnwritable, hasCode } from '../../../src/cluster/reasons.ts';

test('the code decides, whatever the text says', () => {
  assert.ok(hasCode({ code: 'disk-unwritable', reason: 'reworded' }, 'disk-unwritable'));
  assert.ok(!hasCode({ ...connectionRefused(6443), code: 'newer' }, 'connection-refused'));
});

test('reasons have the text that released members send and match on', () => {
  for (const [{ code, reason }, released] of [
    [connectionRefused(6443), 'connect to port 6443 refused'],
    [diskUnwritable('full'), 'it cannot write its log: full'],
  ] as const) {
    assert.equal(reason, released);
    assert.ok(hasCode({ reason: released }, code));
    assert.ok(!hasCode({ reason: 'connect to port 6443 timed out' }, code));
  }
});
