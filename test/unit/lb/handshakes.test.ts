/** Verdicts from live handshakes: what counts as evidence, and how long a verdict lasts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { silentLogger } from '../../../src/base/log.ts';
import { HandshakeMonitor } from '../../../src/lb/kernel/handshakes.ts';
import { findStalls } from '../../../src/lb/kernel/stalls.ts';
import type { HandshakeDetails } from '../../../src/lb/ports.ts';
import { ManualClock } from './manual-clock.ts';

const [N1, N2, client] = ['10.0.0.11', '10.0.0.12', '192.0.2.7'];
const HOUR_MS = 3_600_000;
const syn = { client, member: N2, firstAgoMs: 4_000, lastAgoMs: 500 };
const reply = { client, member: N1, agoMs: 1_000 };
const thrice = (change: Partial<typeof syn> = {}) => [1, 2, 3].map(() => ({ ...syn, ...change }));
const STALLED: HandshakeDetails = { unanswered: thrice(), answered: [reply] };
const healthy = new Map([N1, N2].map((address) => [address, HOUR_MS]));

test('a client that only one backend does not answer is a stall', () => {
  assert.deepEqual(findStalls(STALLED, healthy), [{ client, member: N2, lastAgoMs: 500 }]);
});

const harmless: Readonly<Record<string, Partial<HandshakeDetails>>> = {
  'a flood from a spoofed address': { unanswered: thrice({ client: '192.0.2.99' }) },
  'a flood from the address of an idle client': { answered: [{ ...reply, agoMs: 9_000 }] },
  'a later reply from the same backend': { answered: [reply, { ...reply, member: N2 }] },
  'duplicated SYNs': { unanswered: thrice({ firstAgoMs: 4_000, lastAgoMs: 3_990 }) },
  'two lost connections': { unanswered: [syn, syn] },
  'replies that may be in flight': { unanswered: thrice({ lastAgoMs: 10 }) },
  'a client that has lost all backends': {
    unanswered: [...thrice(), { ...syn, member: N1, firstAgoMs: 3_000 }],
    answered: [{ ...reply, agoMs: 3_900 }],
  },
};
for (const [name, change] of Object.entries(harmless)) {
  test(`not a stall: ${name}`, () => {
    assert.deepEqual(findStalls({ ...STALLED, ...change }, healthy), []);
  });
}

test('not a stall: SYNs from before the backend was healthy', () => {
  assert.deepEqual(findStalls(STALLED, new Map([[N2, 3_000]])), []);
});

class World {
  readonly clock = new ManualClock();
  details = STALLED;
  completes = false;
  connects = true;
  fallbackHelps = true;
  inspections = 0;
  changes = 0;
  #started = 0;
  readonly monitor = new HandshakeMonitor({
    clock: this.clock,
    log: silentLogger,
    source: {
      handshakeCounts: () => [
        { member: N2, started: ++this.#started, completed: this.completes ? this.#started : 0 },
      ],
      handshakeDetails: () => {
        this.inspections++;
        return this.details;
      },
    },
    connects: async () => this.connects,
    fallbackHelps: () => this.fallbackHelps,
    onChange: () => this.changes++,
  });

  /** Whether the frontend falls back after `ms`; undefined without a verdict. */
  async run(ms: number, isChosen = true): Promise<boolean | undefined> {
    const backends = [{ name: 'n2', address: N2, port: 6443 }];
    const path = { kind: 'relay', port: 6443 } as const;
    this.monitor.consider([{ name: 'api', vip: '10.0.0.100', path, backends, isChosen }]);
    await this.clock.advance(ms);
    return this.monitor.verdict('api')?.fallsBack;
  }
}

test('details are not read while all handshakes complete', async () => {
  const world = new World();
  world.completes = true;
  assert.equal(await world.run(20_000), undefined);
  assert.equal(world.inspections, 0);
});

test('a backend that refuses direct connections is not blamed on the relay', async () => {
  const world = new World();
  world.connects = false;
  assert.equal(await world.run(20_000), undefined);
});

test('auto retries the relay after one hour, then after two', async () => {
  const world = new World();
  assert.equal(await world.run(HOUR_MS), true);
  assert.equal(world.changes, 1);
  assert.equal(await world.run(2 * HOUR_MS), true);
  assert.equal(world.changes, 3);
  world.details = { unanswered: [], answered: [] };
  assert.equal(await world.run(60_000), undefined);
});

test('auto only warns if a fallback would fail the client too', async () => {
  const world = new World();
  world.fallbackHelps = false;
  assert.equal(await world.run(20_000), false);
});

test('an explicit relay warns once, until the client is answered', async () => {
  const world = new World();
  assert.equal(await world.run(700_000, false), false);
  assert.equal(world.changes, 1);
  world.details = { ...STALLED, answered: [reply, { ...reply, member: N2 }] };
  assert.equal(await world.run(4_000, false), undefined);
});
