/** An unreachable member gets no new connections until its host or its agent responds. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { sleep } from '../../../src/base/clock.ts';
import { autoSteps } from '../../../src/cluster/timing/timing.ts';
import { UnreachableMembers } from '../../../src/lb/agent/unreachable-members.ts';
import { ManualClock } from './manual-clock.ts';

test('a leader reports unreachable members after allowing time for their acks', async () => {
  const clock = new ManualClock();
  const reported: string[] = [];
  let heard: ReadonlyMap<string, boolean> | null = null;
  const unreachableMembers = new UnreachableMembers({
    clock,
    heard: () => heard ?? new Map(),
    probes: () => heard !== null,
    unacknowledgedMs: () => 300,
    isCutOff: () => false,
    onContact: () => undefined,
    answers: async () => true,
    onChange: ({ missed, dead }) => {
      const now = [...missed].join();
      if (now !== (reported.at(-1) ?? '')) reported.push(now);
      assert.equal(dead.size, 0);
    },
  });
  const later = async (next: typeof heard): Promise<void> => {
    heard = next;
    await clock.advance(100);
    unreachableMembers.check();
  };

  await later(
    new Map([
      ['n2', false],
      ['n3', true],
    ]),
  );
  await later(
    new Map([
      ['n2', false],
      ['n3', true],
    ]),
  );
  assert.deepEqual(reported, [], 'a new leader');
  await later(
    new Map([
      ['n2', false],
      ['n3', true],
    ]),
  );
  await clock.advance(0);
  assert.deepEqual(reported, [], 'its kernel has answered meanwhile');
  await later(
    new Map([
      ['n2', true],
      ['n3', true],
    ]),
  );
  await later(
    new Map([
      ['n2', true],
      ['n3', false],
    ]),
  );
  await later(null);

  assert.deepEqual(reported, ['n3', ''], 'a follower reports no member');
});

/** A leader and one of its followers. */
class Pair {
  readonly clock = new ManualClock();
  isPlugged = true;
  hasAgent = true;
  isCutOff = false;
  delayMs = 0;
  isMissed = false;
  isDead = false;
  wasDead = false;
  heard: readonly string[] = [];
  #ackedAt = 0;
  readonly #members: UnreachableMembers;

  constructor({ promiseMs, idleIntervalMs = 0 } = autoSteps.balanced) {
    const { clock } = this;
    this.#members = new UnreachableMembers({
      clock,
      // The last ack is as old as it can be.
      heard: () => new Map([['n2', clock.now() - this.#ackedAt <= promiseMs - idleIntervalMs]]),
      unacknowledgedMs: () => promiseMs - idleIntervalMs,
      isCutOff: () => this.isCutOff,
      onContact: ({ heard }) => {
        this.heard = heard;
      },
      probes: () => true,
      answers: async (_address, withinMs) => {
        const answers = this.isPlugged && this.delayMs < withinMs;
        await sleep(clock, answers ? this.delayMs : withinMs);
        return answers;
      },
      onChange: ({ missed, dead }) => {
        this.isMissed = missed.has('n2');
        this.isDead = dead.has('n2');
        this.wasDead ||= this.isDead;
      },
    });
  }

  async run(forMs: number, changes: Partial<Pair> = {}): Promise<void> {
    Object.assign(this, changes);
    for (let past = 0; past < forMs; past += 50) {
      await this.clock.advance(50);
      if (this.isPlugged && this.hasAgent) this.#ackedAt = this.clock.now();
      this.#members.check();
    }
  }
}

for (const [name, timing] of Object.entries(autoSteps)) {
  test(`with ${name}, a silent host keeps its connections for 5 s`, async () => {
    const pair = new Pair(timing);
    await pair.run(500);
    await pair.run(5_000, { isPlugged: false });
    assert.deepEqual([pair.isMissed, pair.heard], [true, []]);
    // TCP's backoff delays the next ack.
    await pair.run(1_000, { isPlugged: true, hasAgent: false });
    await pair.run(500, { hasAgent: true });
    assert.deepEqual([pair.isMissed, pair.wasDead, pair.heard], [false, false, ['n2']]);

    await pair.run(6_100, { isPlugged: false });
    assert.ok(pair.isDead);
    await pair.run(300, { isPlugged: true, hasAgent: false });
    assert.ok(!pair.isDead);
  });
}

test('a member that is heard again is not dead, even if no probe is answered', async () => {
  const pair = new Pair();
  await pair.run(7_000, { isPlugged: false });
  assert.ok(pair.isDead);
  await pair.run(100, { isPlugged: true, delayMs: Infinity });
  assert.ok(!pair.isDead);
});

test('a host whose replies are slow gets no new connections, and is not dead', async () => {
  const pair = new Pair();
  await pair.run(20_000, { hasAgent: false, delayMs: 900 });
  assert.deepEqual([pair.isMissed, pair.wasDead], [true, false]);
});

test('after a stall of 10 s, the grace begins afresh', async () => {
  const pair = new Pair();
  await pair.run(500);
  await pair.run(10_000, { isPlugged: false, isCutOff: true });
  await pair.run(5_000, { isCutOff: false });
  assert.ok(!pair.wasDead);
  await pair.run(1_100);
  assert.ok(pair.isDead);
});

test('a host that stays cut off gives up in the end', async () => {
  const pair = new Pair();
  await pair.run(16_500, { isPlugged: false, isCutOff: true });
  assert.ok(pair.isDead);
});
