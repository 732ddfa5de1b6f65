/** When a frontend's listener is open, with a manual clock and fake sockets. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import type { DesiredFrontend } from '../../../src/lb/ports.ts';
import { ACCEPT_GRACE_MS, Frontend } from '../../../src/lb/worker/frontend.ts';
import { ManualClock } from './manual-clock.ts';
import { Backend, frontendOf } from './world.ts';

const backend = new Backend('a').desired();

class Bench {
  readonly clock = new ManualClock();
  readonly open = new Set<number>();
  #lastFd = 10;
  readonly #desired: DesiredFrontend = frontendOf([backend]);
  readonly frontend = new Frontend(this.#assignment(true), true, {
    clock: this.clock,
    random: prng(1),
    log: silentLogger,
    createProber: () => () =>
      Promise.resolve({ acceptsTcp: true, healthy: true, reason: 'not checked' }),
    onChange: () => undefined,
    onCount: () => undefined,
    onFailure: () => undefined,
    listeners: {
      claim: () => ({ fd: ++this.#lastFd, port: 40_000 }),
      listen: () => ++this.#lastFd,
      refuse: (listener) => void this.open.delete(listener),
      close: () => undefined,
    },
    createProxy: () => ({
      plan: () => undefined,
      open: (listener) => void this.open.add(listener),
      shut: () => undefined,
      resetClients: () => undefined,
      resetBackend: () => undefined,
      endIdle: async () => 0,
      leave: () => undefined,
    }),
  });

  /** @param carries false: the kernel carries clients from now on */
  assign(carries: boolean): void {
    this.frontend.update(this.#assignment(carries), true);
  }

  #assignment(carries: boolean) {
    return { frontend: this.#desired, carries, preferredPort: 0, preferred: [] };
  }
}

test('clients steered here before a kernel path took over are still accepted', async () => {
  const bench = new Bench();
  await bench.clock.advance(1_000);
  assert.deepEqual([bench.open.size, bench.frontend.report().serving], [1, true]);

  bench.assign(false);
  await bench.clock.advance(ACCEPT_GRACE_MS - 1);
  assert.deepEqual([bench.open.size, bench.frontend.report().serving], [1, false]);
  await bench.clock.advance(1);
  assert.equal(bench.open.size, 0);
});

test('a listener that is needed again within that time stays open', async () => {
  const bench = new Bench();
  await bench.clock.advance(1_000);
  bench.assign(false);
  await bench.clock.advance(1_000);
  bench.assign(true);
  await bench.clock.advance(2 * ACCEPT_GRACE_MS);

  assert.deepEqual([bench.open.size, bench.frontend.report().serving], [1, true]);
});
