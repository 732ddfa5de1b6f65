/** Scripted rollbacks, and what must not be mistaken for one. rollback.ts has the random ones. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { newestLeader } from './host.ts';
import { LogImage } from './log-image.ts';
import { FIRST_ROLLBACK_SEED } from './options.ts';
import { rulesOfDurableDisks, timing } from './rollback.ts';
import { Script, speakers } from './script.ts';
import { allocate, calmOptions, snapshotWithSpeakers } from './scripted.ts';
import { simulate } from './simulation.ts';

test('a speaker notices a reused term, although the leader has written past it', async () => {
  const script = new Script(['n1']);
  await script.backUp('n1');
  await script.restartLeader();
  const term = script.leader.lease?.term;
  allocate(script.leader, ['10.0.0.202']);
  await script.run(500);
  script.host('n8').powerCut();
  await script.restore('n1');
  await script.write(30);
  assert.equal(script.leader.lease?.term, term);
  script.host('n8').start();
  await script.run(2_000);
  script.assertSpeakersFollow();
});

// The same as for a leader that was restored with its memory, and so believes that the logs match.
test('a speaker with another history heals under a leader that has its earlier acks', async () => {
  const script = new Script(['n1']);
  await script.backUp('n1');
  await script.write(20);
  script.host('n8').disk.backUp();
  await script.restore('n1');
  await script.restore('n8');
  script.assertSpeakersFollow();
});

test('a delayed notice does not discard the log that has replaced the diverged one', async () => {
  const script = new Script(['n1']);
  await script.backUp('n1');
  await script.write(5);
  await script.restore('n1');
  script.assertSpeakersFollow();
  const notices = script.delivered.filter(({ type }) => type === 'divergence');
  assert.deepEqual(new Set(notices.map(({ to }) => to)), new Set(speakers));
  for (const notice of notices) script.cluster.net.sendAgain(notice);
  await script.run(500, () => assert.ok(speakers.every((id) => script.host(id).applied > 0)));
});

test('a deposed leader that reaches only the speakers discards no log', async () => {
  const voters = ['n1', 'n2', 'n3'];
  const script = new Script(voters);
  await script.backUp();
  const old = script.leader;
  for (const id of voters) script.cluster.net.cut(id, old.id);
  // It would give up if it heard its successor claim the VIP.
  for (const id of voters) script.host(id).setLink(id === old.id);
  // Its clock stops too, so that it resumes as a leader with a lease.
  assert.ok(old.pauseMachine(3_000));
  await script.run(2_000);
  await script.write(5);
  script.delivered.length = 0;
  await script.run(3_000);
  assert.ok(script.delivered.some((it) => it.to === old.id && it.type === 'heartbeat-reply'));
  script.assertSpeakersFollow();
});

test('a voter restored to when it was the only one takes no speaker from the leader', async () => {
  const script = new Script(['n1', 'n2', 'n3']);
  await script.backUp();
  await script.restartLeader();
  const first = script.host('n1');
  first.powerCut();
  await script.run(2_000);
  for (const id of ['n2', 'n3']) script.cluster.net.cut(id, 'n1');
  script.world.excuse({ rules: rulesOfDurableDisks, ends: false });
  const alone = snapshotWithSpeakers(['n1'], speakers, calmOptions(script.world, timing));
  first.disk.rewrite(new LogImage(alone));
  first.start();
  await script.run(3_000, () => assert.ok(speakers.every((id) => script.host(id).applied > 0)));
  assert.ok(script.delivered.some(({ type }) => type === 'divergence'));
  script.assertSpeakersFollow();
});

test('a diverged voter keeps its log and stays out, also where the leader has compacted', async () => {
  const script = new Script(['n1', 'n2', 'n3'], { compactAfterEntries: 8 });
  const third = script.host('n3');
  await script.backUp('n1', 'n2');
  await script.write(5);
  await script.run(500);
  const lastIndex = third.platters.lastIndex();
  third.powerCut();
  await script.restore('n1', 'n2');
  await script.write(40);
  assert.ok(script.leader.platters.firstIndex() > lastIndex + 1);
  third.start();
  await script.run(2_000);
  await script.restartLeader();
  assert.deepEqual(script.leader.divergedIds(), ['n3']);
  assert.equal(third.platters.lastIndex(), lastIndex);
  script.assertSpeakersFollow();

  script.leader.powerCut();
  await script.run(3_000);
  assert.equal(newestLeader([...script.cluster.hosts.values()]), undefined);
});

test('two voters with different histories elect neither, and say why', async () => {
  const script = new Script(['n1', 'n2', 'n3']);
  await script.backUp('n1', 'n2');
  await script.write(5);
  script.host('n3').powerCut();
  await script.restore('n1', 'n2');
  script.host('n2').powerCut();
  await script.run(1_000);
  script.host('n3').start();
  await script.run(5_000);
  assert.equal(newestLeader([...script.cluster.hosts.values()]), undefined);
  assert.ok(['n1', 'n3'].some((id) => script.host(id).divergedIds().length === 1));
});

test('a leader sends no notice to a member that it has admitted during the confirmation', async () => {
  const script = new Script(['n1', 'n2', 'n3']);
  await script.backUp();
  const { leader } = script;
  const ack = script.delivered.findLast((it) => it.type === 'heartbeat-reply' && it.from === 'n8');
  assert.ok(ack !== undefined);
  // A joiner can report before the leader has applied its admission.
  leader.inProcess((brain) => brain.ask({ type: 'add', id: 'n4' }));
  const followers = ['n1', 'n2', 'n3'].filter((id) => id !== leader.id);
  script.drops = ({ type, from }) => type === 'heartbeat-reply' && followers.includes(from);
  leader.deliver({ ...ack, from: 'n4', term: 0 });
  await script.run(50);
  assert.ok(script.host('n4').isProvisioned);
  script.drops = () => false;
  await script.run(1_000);
  assert.equal(script.leader, leader);
  assert.ok(script.delivered.every(({ type }) => type !== 'divergence'));
});

test('a speaker replaces its log only after its pending write', async () => {
  const script = new Script(['n1']);
  const speaker = script.host('n8');
  await script.backUp('n1');
  await script.write(5);
  speaker.disk.stall(script.world.now + 6_000);
  await script.write(1);
  await script.restore('n1');
  await script.run(5_000);
  script.assertSpeakersFollow();
});

test('random rollbacks converge or are reported, and nothing is reported without one', async () => {
  const exercised = new Set<string>();
  for (let seed = FIRST_ROLLBACK_SEED; seed < FIRST_ROLLBACK_SEED + 6; seed++) {
    const outcome = await simulate(seed);
    assert.equal(outcome.failure, null, `seed ${seed}`);
    for (const what of outcome.exercised) exercised.add(what);
  }
  assert.ok(exercised.has('divergence: reloading'));
});
