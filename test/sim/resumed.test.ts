/** A paused leader resumes with its lease after the VIP has moved (rules R12 and R17). */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { timingOf } from '../../src/cluster/timing/timing.ts';
import { firstSnapshot } from './brain.ts';
import { newestLeader } from './host.ts';
import { VIP } from './kernel.ts';
import type { StaleFrame } from './lan.ts';
import { Script, vips } from './script.ts';
import { calmOptions, startCluster } from './scripted.ts';
import { Trace } from './trace.ts';
import { World } from './world.ts';

const SEEDS = 6;
const timing = timingOf('lan');
/** It ends between the successor's first announcements and its first refresh. */
const PAUSE_MS = 4_000;

async function resume(seed: number, frame: StaleFrame, isCutOff: boolean): Promise<void> {
  const world = new World(seed, new Trace());
  const calm = calmOptions(world, timing);
  const options = { ...calm, ranks: { ...calm.ranks, witness: seed % 2 === 0 ? 'n3' : null } };
  const { hosts, net } = startCluster(world, options, firstSnapshot(['n1', 'n2', 'n3'], options));
  await world.run(4_000, () => undefined);
  const former = defined(newestLeader([...hosts.values()]), 'a leader');
  const resumesAt = world.now + PAUSE_MS;
  assert.ok(former.pauseMachine(PAUSE_MS, frame));
  for (const id of isCutOff ? hosts.keys() : []) {
    net.cut(id, former.id);
    net.cut(former.id, id);
  }
  await world.run(resumesAt - 1, () => undefined);
  const holder = defined(newestLeader([...hosts.values()]), 'a successor');
  const attracting = [holder.id];
  await world.run(resumesAt + 2_000, () => {
    assert.ok(holder.answers(VIP), `seed ${seed}: the successor keeps the VIP`);
    assert.ok(holder.attractsClients || world.now < resumesAt + timing.promiseMs, `seed ${seed}`);
    const { id } = holder.attractsClients ? holder : former;
    if (id !== attracting.at(-1)) attracting.push(id);
  });
  assert.deepEqual(attracting, [holder.id, former.id, holder.id], `seed ${seed}`);
  assert.equal(world.failure, null);
}

for (const frame of ['announcement', 'reply'] as const) {
  test(`after a stale ${frame}, the successor has its clients back within a lease`, async () => {
    for (let seed = 1; seed <= SEEDS; seed++) await resume(seed, frame, false);
  });
}

test('a stale holder that reaches no voter never defends', async () => {
  for (let seed = 1; seed <= SEEDS; seed++) await resume(seed, 'announcement', true);
});

test('a new leader names only the VIPs that a late speaker has lost since it fell silent', async () => {
  const voters = ['n1', 'n2', 'n3'];
  for (const silentMs of [0, 3_000]) {
    const script = new Script(voters);
    await script.backUp();
    const to = defined(
      voters.find((id) => id !== script.leader.id),
      'a follower',
    );
    const lost = vips.filter(
      (it) => script.leader.state()?.services?.assignments.get(it)?.owner === 'n9',
    );
    assert.equal(lost.length, 1);
    script.drops = ({ from, to }) => from === 'n9' || to === 'n9';
    await script.run(silentMs);
    script.leader.inProcess((brain) => brain.ask({ type: 'transfer', to }));
    await script.run(3_000);
    script.drops = () => false;
    await script.run(1_000);
    const named = script.delivered.flatMap((it) =>
      it.type === 'heartbeat' && it.notice?.kind === 'returned' ? it.notice.keep : [],
    );
    assert.deepEqual(named, lost);
  }
});
