/** Voters are restored to before others joined, and so are a quorum of their own. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { macOf, VIP } from './kernel.ts';
import { rulesOfOneQuorum } from './rollback.ts';
import { Script, speakers } from './script.ts';

/** The backup of n1 has n2 as a learner, and lacks n3. */
async function grownToThree(): Promise<Script> {
  const script = new Script(['n1']);
  await script.run(2_000);
  await script.admit('n2');
  await script.backUp('n1');
  await script.admit('n3');
  assert.equal(script.leader.config()?.voters.length, 3);
  return script;
}

/** n1 then leads in the same term as the others' leader. */
async function restoreApart(script: Script): Promise<void> {
  const first = script.host('n1');
  first.powerCut();
  await script.run(3_000);
  script.world.excuse({ rules: rulesOfOneQuorum, ends: false });
  script.drops = ({ from, to }) => from === 'n1' || to === 'n1';
  assert.ok(first.rollBackDisk());
  first.start();
  await script.run(2_000);
  assert.ok(first.leads);
}

async function restoreFirst(script: Script, restored: string[], others: string[]): Promise<void> {
  for (const id of others) script.host(id).powerCut();
  await script.restore(...restored);
  script.world.excuse({ rules: rulesOfOneQuorum, ends: false });
  for (const id of others) {
    script.host(id).start();
    await script.run(1_000);
  }
}

async function assertOut(script: Script, ...ids: string[]): Promise<void> {
  await script.run(12_000);
  const hosts = [...script.cluster.hosts.values()];
  assert.deepEqual(
    hosts.flatMap((it) => (it.isExcluded ? it.id : [])),
    ids,
  );
  assert.deepEqual(
    hosts.flatMap((it) => (it.answers(VIP) ? it.id : [])),
    [script.leader.id],
  );
  script.assertSpeakersFollow();
}

function hasReloaded({ world }: Script): boolean {
  return world.exercised.includes('divergence: reloading');
}

test('a restored sole voter that boots first stays out', async () => {
  const script = await grownToThree();
  await restoreFirst(script, ['n1'], ['n2', 'n3']);
  await assertOut(script, 'n1');
  assert.equal(hasReloaded(script), false);
});

test('a restored sole voter stays out when it meets a leader, whatever their terms', async () => {
  for (const restarted of [[], ['n1'], ['n2', 'n3']]) {
    const script = await grownToThree();
    await restoreApart(script);
    for (const id of restarted) script.host(id).kill();
    for (const id of restarted) script.host(id).start();
    await script.run(2_000);
    script.drops = () => false;
    await assertOut(script, 'n1');
    assert.equal(hasReloaded(script), false, restarted.join());
  }
});

test('a leader that is excluded releases the VIP at once', async () => {
  const script = await grownToThree();
  const first = script.host('n1');
  await restoreApart(script);
  script.drops = () => false;
  await script.run(500, () => assert.ok(!(first.isExcluded && first.leads)));
  assert.ok(first.isExcluded && !first.answers(VIP));
});

test('a sole voter releases at the first claim of a member, and does not defend', async () => {
  const script = new Script(['n1']);
  await script.run(5_000);
  const { leader } = script;
  assert.ok(leader.answers(VIP));
  leader.hears({ address: VIP, mac: macOf('n8') });
  await script.run(200);
  assert.equal(leader.answers(VIP), false);
});

test('a restored sole voter stays out if the leader still has its acks', async () => {
  const script = await grownToThree();
  script.leader.inProcess((brain) => brain.ask({ type: 'transfer', to: 'n3' }));
  await script.run(1_000);
  await script.restore('n1');
  await assertOut(script, 'n1');
});

test('a speaker that was restored with the sole voter follows the majority', async () => {
  const script = new Script(['n1']);
  await script.backUp('n1', 'n8');
  await script.admit('n2', 'n3');
  await restoreFirst(script, ['n1', 'n8'], ['n2', 'n3']);
  await assertOut(script, 'n1');
});

test('a sole voter and its learner that are both restored outnumber the third voter', async () => {
  const script = new Script(['n1']);
  await script.run(2_000);
  await script.admit('n2');
  await script.backUp('n1', 'n2');
  await script.admit('n3');
  await restoreFirst(script, ['n1', 'n2'], ['n3']);
  await assertOut(script, 'n3');
});

test('of five voters, two that are restored to a cluster of three stay out, and three continue', async () => {
  const voters = ['n1', 'n2', 'n3', 'n4', 'n5'];
  for (const count of [2, 3]) {
    const [restored, others] = [voters.slice(0, count), voters.slice(count)];
    const script = new Script(voters.slice(0, 3));
    await script.backUp(...restored);
    await script.admit('n4', 'n5');
    await restoreFirst(script, restored, others);
    await assertOut(script, ...(count === 2 ? restored : others));
  }
});

test('speakers wait for voters that are gone, and follow once others have joined', async () => {
  const script = new Script(['n1']);
  await script.backUp('n1');
  await script.admit('n2', 'n3');
  for (const id of ['n2', 'n3']) script.host(id).scrap();
  await script.restore('n1');
  await script.run(15_000);
  assert.equal(hasReloaded(script), false);
  assert.deepEqual(script.leader.divergedIds().toSorted(), speakers);
  await script.admit('n4', 'n5');
  await assertOut(script);
});

test('speakers heal under voters that were all restored', async () => {
  for (const voters of [['n1'], ['n1', 'n2', 'n3']]) {
    const script = new Script(voters);
    await script.backUp(...voters);
    await script.write(5);
    await script.restore(...voters);
    await assertOut(script);
  }
});
