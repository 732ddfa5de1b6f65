/** Scripted rollbacks, and what must not be mistaken for one. rollback.ts has the random ones. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../src/base/assert.ts';
import { newestLeader, type SimHost } from './host.ts';
import { LogImage } from './log-image.ts';
import type { Message } from './net.ts';
import { FIRST_ROLLBACK_SEED, type Options } from './options.ts';
import { rulesOfDurableDisks, stateHash, timing } from './rollback.ts';
import {
  allocate,
  calmOptions,
  type ScriptedCluster,
  snapshotWithSpeakers,
  startCluster,
} from './scripted.ts';
import { simulate } from './simulation.ts';
import { World } from './world.ts';

const speakers = ['n8', 'n9'];
const vips = ['10.0.0.200', '10.0.0.201'];

class Script {
  readonly world = new World(FIRST_ROLLBACK_SEED);
  readonly cluster: ScriptedCluster;
  readonly delivered: Message[] = [];

  constructor(voters: readonly string[], overrides: Partial<Options> = {}) {
    const options = { ...calmOptions(this.world, timing), ...overrides };
    this.cluster = startCluster(
      this.world,
      options,
      snapshotWithSpeakers(voters, speakers, options),
    );
    this.cluster.net.onDelivery((message) => {
      this.delivered.push(message);
      this.host(message.to).deliver(message);
    });
  }

  get leader(): SimHost {
    return defined(newestLeader([...this.cluster.hosts.values()]), 'a leader');
  }

  host(id: string): SimHost {
    return defined(this.cluster.hosts.get(id), id);
  }

  async run(ms: number, afterEvent = (): void => undefined): Promise<void> {
    await this.world.run(this.world.now + ms, afterEvent);
    assert.equal(this.world.failure, null);
  }

  async write(count: number): Promise<void> {
    for (let left = count; left > 0; left--) {
      const value = `${this.world.now}`;
      this.leader.inProcess((brain) => brain.ask({ type: 'write', value, floor: 0 }));
      await this.run(20);
    }
  }

  async restartLeader(): Promise<void> {
    const { leader } = this;
    leader.kill();
    leader.start();
    await this.run(2_000);
  }

  async backUp(...ids: string[]): Promise<void> {
    await this.run(2_000);
    allocate(this.leader, vips);
    await this.run(2_000);
    for (const id of ids) this.host(id).disk.backUp();
  }

  async restore(...ids: string[]): Promise<void> {
    for (const id of ids) this.host(id).powerCut();
    await this.run(1_500);
    this.world.excuse({ rules: rulesOfDurableDisks, ends: false });
    for (const id of ids) {
      assert.ok(this.host(id).rollBackDisk());
      this.host(id).start();
    }
    await this.run(2_000);
  }

  assertSpeakersFollow(): void {
    for (const id of speakers) assert.equal(stateHash(this.host(id)), stateHash(this.leader), id);
    for (const vip of vips) assert.equal(this.cluster.services.holders(vip).length, 1, vip);
  }
}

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

test('under an older leader, a diverged speaker holds no VIP and causes no flood', async () => {
  const script = new Script(['n1'], { olderIds: ['n1'] });
  await script.backUp('n1');
  await script.write(5);
  await script.restore('n1');
  await script.write(10);
  script.delivered.length = 0;
  await script.run(5_000);
  const count = (type: string): number => script.delivered.filter((it) => it.type === type).length;
  assert.ok(count('append') <= count('heartbeat') + speakers.length);
  for (const vip of vips) assert.deepEqual(script.cluster.services.holders(vip), ['n1']);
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
