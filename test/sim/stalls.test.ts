/** Stalls of the leader's main thread with a standby thread, from short ones to a hang. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import type { Millis } from '../../src/base/clock.ts';
import { STANDBY_FROM_ITEMS } from '../../src/base/thresholds.ts';
import { decodeState, encodeState } from '../../src/cluster/state/codec.ts';
import { AGENT_MARGIN_MS, timingOf } from '../../src/cluster/timing/timing.ts';
import type { Snapshot } from '../../src/raft/types.ts';
import { firstSnapshot } from './brain.ts';
import { newestLeader, type SimHost } from './host.ts';
import { VIP } from './kernel.ts';
import { FIRST_STANDBY_SEED, type Options } from './options.ts';
import { allocate, calmOptions, startCluster } from './scripted.ts';
import { hasRealHolder, pool } from './services.ts';
import { Trace } from './trace.ts';
import { World } from './world.ts';

const addresses = Array.from({ length: 6 }, (_, at) => `10.0.0.${200 + at}`);

interface Stalled {
  readonly leader: SimHost;
  readonly keptVip: boolean;
  /** Whether the Service VIPs of the other members were held by them at every instant. */
  readonly keptServices: boolean;
  /** From the first instant at which one was not, to the next at which all were again. */
  readonly gapMs: Millis;
}

function enlarged(snapshot: Snapshot): Snapshot {
  const state = decodeState(snapshot.data);
  const unused = Array.from({ length: STANDBY_FROM_ITEMS }, (_, at) => ({
    ...pool,
    name: `unused-${at}`,
    addresses: [`10.0.1.${at + 1}`],
  }));
  const spec = { ...state.spec, pools: [...(state.spec.pools ?? []), ...unused] };
  return { ...snapshot, data: encodeState({ ...state, spec }) };
}

async function stall(
  timing: Options['timing'],
  stallMs: Millis,
  {
    before,
    hasLargeSpec = true,
    seed = FIRST_STANDBY_SEED + 4 * stallMs,
  }: { before?: (leader: SimHost) => void; hasLargeSpec?: boolean; seed?: number } = {},
): Promise<Stalled> {
  const world = new World(seed, new Trace());
  const options = calmOptions(world, timing);
  const snapshot = firstSnapshot(['n1', 'n2', 'n3'], options);
  const { hosts, services } = startCluster(
    world,
    options,
    hasLargeSpec ? enlarged(snapshot) : snapshot,
  );
  const pass = (ms: Millis, look = (): void => undefined): Promise<void> =>
    world.run(world.now + ms, look);
  await pass(2_500);
  const leader = defined(newestLeader([...hosts.values()]), 'a leader');
  allocate(leader, addresses);
  await pass(1_000);
  const others = addresses
    .map((address) => ({ address, holder: services.holders(address).join() }))
    .filter(({ holder }) => holder !== leader.id);
  assert.ok(others.length > 0 && others.every(({ holder }) => hosts.has(holder)));

  before?.(leader);
  leader.pauseMainThread(stallMs);
  let keptVip = true;
  let lostAt: Millis | null = null;
  let gapMs = 0;
  await pass(stallMs + 1_500, () => {
    keptVip &&= leader.answers(VIP);
    if (lostAt !== null) gapMs = Math.max(gapMs, world.now - lostAt);
    const areHeld = others.every(
      ({ address, holder }) => services.holders(address).join() === holder,
    );
    lostAt = areHeld ? null : (lostAt ?? world.now);
  });
  assert.equal(world.failure, null);
  return { leader, keptVip, keptServices: gapMs === 0, gapMs };
}

for (const profile of ['lan', 'balanced', 'wan'] as const) {
  test(`on ${profile}, no stall of the leader outlasts another member’s grant`, async () => {
    for (const stallMs of [300, 450, 600, 800, 1_000, 1_100, 1_300, 3_000]) {
      const { keptVip, keptServices } = await stall(timingOf(profile), stallMs);

      assert.ok(keptServices, `a stall of ${stallMs} ms`);
      if (stallMs <= 450) assert.ok(keptVip, `a stall of ${stallMs} ms`);
      if (stallMs >= 1_300) assert.ok(!keptVip, `a stall of ${stallMs} ms`);
    }
  });
}

test('with short grants, no stall of the leader outlasts another member’s grant', async () => {
  for (const stallMs of [300, 350, 450, 525, 600, 700, 800, 1_000, 3_000]) {
    const { keptVip, keptServices } = await stall(timingOf('lan'), stallMs, {
      hasLargeSpec: false,
    });

    assert.ok(keptServices, `a stall of ${stallMs} ms`);
    if (stallMs <= 350) assert.ok(keptVip, `a stall of ${stallMs} ms`);
  }
});

test('a hung leader interrupts the real holder for no longer than its release margin', async () => {
  const seeds = Array.from({ length: 48 }, (_, at) => FIRST_STANDBY_SEED + 12_000 + at);
  for (const hasLargeSpec of [false, true]) {
    for (const seed of seeds.filter(hasRealHolder)) {
      const { gapMs } = await stall(timingOf('lan'), 1_500, { hasLargeSpec, seed });

      assert.ok(gapMs <= AGENT_MARGIN_MS, `seed ${seed}: ${gapMs} ms`);
    }
  }
});

test('a host that joins during a stall costs no VIP', async () => {
  const join = (leader: SimHost): void =>
    leader.inProcess((brain) => brain.ask({ type: 'add', id: 'n4' }));

  const { leader, keptVip } = await stall(timingOf('lan'), 400, { before: join });

  assert.deepEqual([leader.config()?.learners, keptVip], [['n4'], true]);
});
