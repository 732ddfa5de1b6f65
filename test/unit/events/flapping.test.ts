/** Which leader changes count as flapping, and when the alarm clears. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { FlapDetector } from '../../../src/events/agent/flapping.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { linesOf } from '../cluster/alarm-lines.ts';

/** A follower that saw `changes` leaders go, each after this silence (null for a handover). */
function follower(clock: FakeClock, changes: number, silentMs: number | null): FlapDetector {
  const liveness = { endBefore: () => ({ handedOver: silentMs === null, silentMs }) };
  const detector = new FlapDetector({ clock, log: silentLogger, liveness });
  for (let term = 0; term <= changes; term++) {
    detector.observe({ selfId: 'a', leader: 'b', term, lease: { released: false } } as ClusterView);
  }
  return detector;
}

test('the fourth failover raises the flapping alarm for five minutes', () => {
  const clock = new FakeClock();
  assert.deepEqual(follower(clock, 3, 300).alarms(), []);
  const detector = follower(clock, 4, 300);

  clock.advance(299_000);
  assert.match(linesOf(detector.alarms()).join(), /4 unplanned failovers/);
  clock.advance(2_000);
  assert.deepEqual(detector.alarms(), []);
});

test('a handover is not flapping, even if its release message arrives late', () => {
  for (const silentMs of [null, 60]) {
    assert.deepEqual(follower(new FakeClock(), 10, silentMs).alarms(), []);
  }
});
