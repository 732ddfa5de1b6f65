// Announcements outside the schedule (rule R17).
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ExtraAnnouncements } from '../../../src/vip/extra-announcements.ts';
import { FakeClock } from '../../conformance/fakes.ts';

function stage(): { clock: FakeClock; extra: ExtraAnnouncements; times: number[] } {
  const clock = new FakeClock();
  const start = clock.now();
  const times: number[] = [];
  const extra = new ExtraAnnouncements(clock, () => times.push(clock.now() - start));
  return { clock, extra, times };
}

test('further requests neither put off the earliest one nor pile up', () => {
  const { clock, extra, times } = stage();
  extra.add(['10.0.0.1'], [0, 700]);
  for (let i = 0; i < 3; i++) {
    clock.advance(100);
    extra.add(['10.0.0.1'], [700]);
  }
  clock.advance(5_000);

  assert.deepEqual(times, [0, 700, 1_000]);
});

test('many VIPs are announced in batches, until that is canceled', () => {
  const { clock, extra, times } = stage();
  extra.add(
    Array.from({ length: 100 }, (_, at) => `10.0.0.${at}`),
    [0],
  );
  clock.advance(15);
  extra.cancel();
  clock.advance(5_000);

  assert.deepEqual(times, [...Array(32).fill(0), ...Array(32).fill(10)]);
});
