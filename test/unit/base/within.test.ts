/** A timeout does not blame a peer for a stall of this process. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { within } from '../../../src/base/clock.ts';
import { FakeClock } from '../../conformance/fakes.ts';

test('a reply that is read just after the timers have run is in time', async () => {
  const clock = new FakeClock();
  const { promise, resolve } = Promise.withResolvers<string>();
  const answered = within(clock, 100, promise);
  const silent = within(clock, 100, new Promise(() => undefined));
  clock.advance(100);
  resolve('reply');
  assert.equal(await answered, 'reply');
  clock.advance(1);
  assert.equal(await silent, null);
});
