/** An unreachable member gets no new connections until its host or its agent responds. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { UnreachableMembers } from '../../../src/lb/agent/unreachable-members.ts';
import { ManualClock } from './manual-clock.ts';

test('a leader reports unreachable members after allowing time for their acks', async () => {
  const clock = new ManualClock();
  const reported: string[] = [];
  let heard: ReadonlyMap<string, boolean> | null = null;
  const unreachableMembers = new UnreachableMembers({
    clock,
    heard: () => heard,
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
  assert.deepEqual(reported, ['n2', ''], 'its kernel answers');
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

  assert.deepEqual(reported, ['n2', '', 'n3', ''], 'a follower reports no member');
});

test('a host is dead when it has not answered for a while, and alive when it does again', async () => {
  const clock = new ManualClock();
  let isHeard = true;
  let isThere = true;
  let dead: readonly string[] = [];
  const unreachableMembers = new UnreachableMembers({
    clock,
    heard: () => new Map([['n2', isHeard]]),
    answers: async (_address, withinMs) => {
      const answer = isThere;
      if (!answer) await clock.advance(withinMs);
      return answer;
    },
    onChange: (absent) => {
      dead = [...absent.dead];
    },
  });
  const pass = async (ms: number): Promise<void> => {
    for (let past = 0; past < ms; past += 100) {
      await clock.advance(100);
      unreachableMembers.check();
    }
  };

  await pass(500);
  isHeard = false;
  await pass(2_000);
  assert.deepEqual(dead, [], 'its agent alone is gone');
  isThere = false;
  await pass(1_500);
  assert.deepEqual(dead, ['n2']);
  isThere = true;
  await pass(300);
  assert.deepEqual(dead, []);
  isThere = false;
  await pass(1_500);
  isHeard = true;
  await pass(100);
  assert.deepEqual(dead, [], 'whoever is heard is not dead');
});
