/**
 * When a frontend's listener is open, and whose clients it resets, with a manual clock and fake
 * sockets.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import type { DesiredBackend, DesiredFrontend } from '../../../src/lb/ports.ts';
import type { ProxyBackend } from '../../../src/lb/tcp/messages.ts';
import { ACCEPT_GRACE_MS, CHECK_REMOVED_MS, Frontend } from '../../../src/lb/worker/frontend.ts';
import { ManualClock } from './manual-clock.ts';
import { Backend, frontendOf } from './world.ts';

const backend = new Backend('a').desired();
/** A host that is not up. */
const DEAD = '10.0.0.1';

class Bench {
  readonly clock = new ManualClock();
  readonly open = new Set<number>();
  #lastFd = 10;
  planned: readonly ProxyBackend[] = [];
  readonly reset: string[] = [];
  readonly dead = new Set([DEAD]);
  #desired: DesiredFrontend = frontendOf([backend]);
  readonly frontend = new Frontend(this.#assignment(true), true, {
    clock: this.clock,
    random: prng(1),
    log: silentLogger,
    createProber:
      () =>
      async ({ address }) => ({
        acceptsTcp: !this.dead.has(address),
        healthy: !this.dead.has(address),
        reason: '',
      }),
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
      plan: ({ backends }) => {
        this.planned = backends;
      },
      open: (listener) => void this.open.add(listener),
      shut: () => undefined,
      resetClients: () => undefined,
      resetBackend: (name) => void this.reset.push(name),
      endIdle: async () => 0,
      leave: () => undefined,
    }),
  });

  /** @param carries false: the kernel carries clients from now on */
  assign(carries: boolean): void {
    this.frontend.update(this.#assignment(carries), true);
  }

  change(backends: readonly DesiredBackend[], more: Partial<DesiredFrontend> = {}): void {
    this.#desired = frontendOf(backends, more);
    this.assign(true);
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

test('UDP flows that were steered here are not refused when a kernel path takes over', async () => {
  const bench = new Bench();
  bench.change([backend], { protocol: 'udp' });
  await bench.clock.advance(1_000);
  bench.assign(false);

  assert.equal(bench.open.size, 1);
  await bench.clock.advance(ACCEPT_GRACE_MS);
  assert.equal(bench.open.size, 0);
});

for (const [change, survivor] of [
  ['gains an address that sorts first', { ...backend, name: `a/${backend.address}` }],
  ['moves to another address', { ...backend, name: 'b', port: 1 }],
] as const) {
  test(`a server keeps its clients when its name ${change}, whose host is down`, async () => {
    const bench = new Bench();
    await bench.clock.advance(1_000);
    const server = bench.planned[0]?.name ?? '';

    bench.change([{ ...backend, address: DEAD }, survivor]);
    await bench.clock.advance(20_000);

    assert.equal(bench.reset.length, 1, 'the dead host has been given up');
    assert.notEqual(bench.reset[0], server);
    // Every host must hash the same text, whichever names it has seen before.
    assert.deepEqual(
      bench.planned.map(({ hashKey }) => hashKey),
      [survivor.name],
    );
  });
}

const udp = {
  protocol: 'udp',
  healthCheck: { ...frontendOf([]).healthCheck, intervalMs: 10_000 },
} as const;

/** A UDP frontend in which another server has just taken the place and the name of `backend`. */
async function afterReplacement(): Promise<Bench> {
  const bench = new Bench();
  bench.change([backend], udp);
  await bench.clock.advance(60_000);
  bench.change([{ ...backend, address: '10.0.0.2' }], udp);
  await bench.clock.advance(60_000);
  return bench;
}

const plannedIn = ({ planned }: Bench): string => planned.map(({ address }) => address).join();

test('a removed UDP backend keeps its flows until its server stops', async () => {
  const bench = await afterReplacement();
  assert.deepEqual([plannedIn(bench), bench.reset], ['10.0.0.2', []]);

  bench.dead.add(backend.address);
  await bench.clock.advance(60_000);

  assert.deepEqual(bench.reset, [backend.name]);
  // By this report, the agent ends the flows of the kernel's data paths.
  const gone = bench.frontend.report().backends.filter((each) => each.gone);
  assert.deepEqual(
    gone.map(({ address }) => address),
    [backend.address],
  );
});

test('a removed UDP backend is forgotten in the end, unless it has returned', async () => {
  const [left, returned] = [await afterReplacement(), await afterReplacement()];
  returned.change([backend], udp);

  for (const bench of [left, returned]) await bench.clock.advance(CHECK_REMOVED_MS + 60_000);

  assert.deepEqual([plannedIn(left), plannedIn(returned)], ['10.0.0.2', backend.address]);
  for (const { frontend } of [left, returned]) assert.equal(frontend.report().backends.length, 1);
});
