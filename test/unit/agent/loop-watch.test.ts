/** What the event-loop monitor reports, and how often. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { watchLoop } from '../../../src/agent/loop-watch.ts';
import { systemClock } from '../../../src/base/clock.ts';
import { type Logger, silentLogger } from '../../../src/base/log.ts';
import { TimerDelays } from '../../../src/base/timer-delays.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { pauseProcess } from '../pause.ts';

function bench(delays: number[]): { readonly clock: FakeClock; readonly said: unknown[] } {
  const clock = new FakeClock();
  const said: unknown[] = [];
  const log: Logger = {
    ...silentLogger,
    warn: (event, fields) => void said.push({ event, ...fields }),
  };
  watchLoop({ clock, log, spareMs: () => 332, longestDelay: () => delays.shift() ?? 0 });
  return { clock, said };
}

test("a delay of half the lease's slack is reported, but not a shorter one", () => {
  const { clock, said } = bench([165, 166]);

  clock.advance(1_000);
  assert.deepEqual(said, []);

  clock.advance(1_000);
  assert.deepEqual(said, [{ event: 'agent.loop-late', delayMs: 166, leaseSpareMs: 332 }]);
});

test('persistent lag is reported once every ten seconds', () => {
  const { clock, said } = bench(Array.from({ length: 20 }, () => 400));

  for (let second = 0; second < 20; second++) clock.advance(1_000);

  assert.equal(said.length, 2);
});

/** The reports for a loop that stalls at least from `fromMs` to `toMs`. */
async function standstill(fromMs: number, toMs: number): Promise<number> {
  const said = Promise.withResolvers<Record<string, unknown>>();
  const log: Logger = { ...silentLogger, warn: (_event, fields) => said.resolve(fields ?? {}) };
  const delays = new TimerDelays();
  const begun = performance.now();
  // The watch checks at whole seconds of its clock.
  const clock = delays.watch(systemClock(() => performance.now() - begun));
  const longestDelay = () => delays.longest();
  // A shorter stall, which a busy machine can cause by itself, is then not reported first.
  const watch = watchLoop({ clock, log, spareMs: () => 400, longestDelay });
  const standStill = (): void => {
    // A busy machine may have let it begin late.
    const end = Math.max(begun + toMs, performance.now() + toMs - fromMs);
    pauseProcess(end - performance.now());
  };
  setTimeout(() => setImmediate(standStill), fromMs);
  // An agent always waits for something.
  let heartbeat = clock.after(5, function again() {
    heartbeat = clock.after(5, again);
  });
  const timeout = setTimeout(() => said.reject(new Error('nothing was told')), 60_000);
  try {
    return Number((await said.promise).delayMs);
  } finally {
    clearTimeout(timeout);
    heartbeat.cancel();
    watch.close();
  }
}

for (const [when, fromMs, toMs] of [
  ['between two looks', 200, 500],
  ['until the watch is due', 700, 1_010],
  ['from just after a look', 1_005, 1_400],
] as const) {
  test(`a loop that stalls ${when} is noticed`, async () => {
    const delayMs = await standstill(fromMs, toMs);

    assert.ok(delayMs >= 200, `${delayMs} ms`);
  });
}
