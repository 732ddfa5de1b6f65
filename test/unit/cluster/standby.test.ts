/** Rule R15 for one member: its core, the shared memory and its standby renewer. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { describe, test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { Worker } from 'node:worker_threads';
import { defined } from '../../../src/base/assert.ts';
import type { Millis } from '../../../src/base/clock.ts';
import { Mandates } from '../../../src/cluster/standby/mandates.ts';
import {
  type StandbyMessage,
  StandbyRenewer,
  standbyLimitMs,
} from '../../../src/cluster/standby/renewer.ts';
import { SharedLease } from '../../../src/cluster/standby/shared-lease.ts';
import type { Message } from '../../../src/raft/message.ts';
import type { ConfChange } from '../../../src/raft/types.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { encodeChange, lan } from '../../raft/network.ts';
import { acks, echoes, heartbeat, names, only, Solo, vote } from '../../raft/solo.ts';
import { MemoryLog } from '../../raft/storage.ts';

/** Member `a` of three. While time passes its main thread is stalled. */
class Member {
  readonly clock = new FakeClock();
  readonly mandates = new Mandates();
  readonly shared = new SharedLease();
  readonly sent: StandbyMessage[] = [];
  readonly fenceDeadlines: Millis[] = [];
  readonly core = new Solo(MemoryLog.withTerms({ voters: names(3) }), {
    extension: () => this.mandates.extension(),
  });
  readonly renewer = new StandbyRenewer({
    selfId: 'a',
    clock: this.clock,
    shared: this.shared,
    send: (message) => this.sent.push(message),
    renewFence: (deadline) => this.fenceDeadlines.push(deadline),
  });

  constructor() {
    this.clock.pause(this.core.now);
    const send: StandbyRenewer['setMandate'] = (mandate) => this.renewer.setMandate(mandate);
    this.mandates.setStandby({ shared: this.shared, send }, this.core.raft);
  }

  /** The main thread takes these messages, and does what is due. */
  step(...messages: readonly Message[]): Message[] {
    this.core.now = this.clock.now();
    const out = this.core.step(...messages);
    this.core.raft.tick(this.core.now);
    out.push(...this.core.drain());
    this.mandates.follow(this.core.raft);
    return out;
  }

  /** Whether the standby thread acknowledges a heartbeat of the leader `b`. */
  acknowledges(fields: Partial<StandbyMessage> = {}): boolean {
    const head = { from: 'b', to: 'a', term: 1, mandateId: 7, round: 1, promiseMs: 230 };
    this.renewer.receive({ ...head, type: 'standby-heartbeat', ...fields });
    return this.sent.splice(0).length > 0;
  }

  /** Time passes, and `b` acknowledges every round of the standby thread. */
  stall(ms: Millis): void {
    for (let passed = 0; passed < ms; passed++) {
      this.clock.advance(1);
      for (const message of this.sent.splice(0)) if (message.to === 'b') this.ack(message);
    }
  }

  ack(message: StandbyMessage): void {
    this.renewer.receive({ ...message, type: 'standby-ack', from: message.to, to: 'a' });
  }

  grantsVote(fields: Parameters<typeof vote>[0] = {}): boolean {
    return only(this.step(vote({ from: 'c', term: 2, ...fields })), 'vote-reply').granted;
  }
}

function follower(): Member {
  const member = new Member();
  member.step(heartbeat({}));
  return member;
}

/** Its own lease ends at 1,225 ms. */
function leader(): Member {
  const member = new Member();
  const first = member.core.lead();
  member.step(...echoes(first), ...acks(first));
  member.mandates.setFenceOpen(true);
  assert.equal(member.core.lease?.deadline, 1_225);
  return member;
}

describe('a follower', () => {
  test('is bound by what its standby thread promises', () => {
    const member = follower();
    member.clock.advance(200);
    assert.ok(member.acknowledges());

    member.clock.advance(229);
    assert.deepEqual(member.step(), [], 'it does not campaign');
    assert.equal(member.grantsVote(), false);
    member.clock.advance(1);
    assert.equal(member.grantsVote(), true);
  });

  test('does not extend an expired promise: the main thread may be voting', () => {
    const member = follower();
    member.clock.advance(230);

    assert.equal(member.acknowledges(), false);
  });

  test('promises only to its leader, in its term, and what its disk covers', () => {
    const member = follower();

    for (const other of [{ from: 'c' }, { term: 2 }, { promiseMs: 231 }, { promiseMs: 99 }]) {
      assert.equal(member.acknowledges(other), false, JSON.stringify(other));
    }
    assert.ok(member.acknowledges());
  });

  test('promises nothing before its term is on disk', () => {
    const { core } = new Member();
    core.raft.step(core.now, heartbeat({ term: 2 }));

    assert.equal(core.raft.extensible(), null);
  });

  test('keeps an extended promise on disk when the leader shortens its own', () => {
    const member = follower();
    member.clock.advance(200);
    assert.ok(member.acknowledges());
    member.clock.advance(100);

    member.step(heartbeat({ round: 2, promiseMs: 100 }));

    assert.equal(member.core.disk.initialState().hard.promiseMaxMs, 230);
  });

  test('stays bound when its standby thread ends', () => {
    const member = follower();
    member.clock.advance(200);
    assert.ok(member.acknowledges());

    member.mandates.setStandby(null, member.core.raft);

    assert.equal(member.acknowledges(), false);
    member.clock.advance(100);
    assert.equal(member.grantsVote(), false);
  });

  test('is freed at once by a release', () => {
    const member = follower();
    member.clock.advance(200);
    assert.ok(member.acknowledges());

    assert.equal(member.grantsVote({ release: { term: 1, leader: 'b' } }), true);
    assert.equal(member.core.raft.status(member.core.now).term, 2);
    assert.equal(member.acknowledges(), false);
    assert.equal(member.grantsVote({ term: 3 }), true);
  });
});

describe('a leader', () => {
  test('sends nothing from its standby thread while its own rounds succeed', () => {
    const member = leader();
    for (let round = 0; round < 50; round++) {
      member.clock.advance(lan.heartbeatMs);
      member.step(...echoes(member.step()));
    }

    assert.deepEqual(member.sent, []);
  });

  test('keeps its lease, its fence and its role through a stall', () => {
    const member = leader();
    for (let passed = 0; passed < 500; passed += 10) {
      member.stall(10);
      assert.ok((member.fenceDeadlines.at(-1) ?? 1_225) - member.clock.now() >= 180);
    }

    member.step();

    assert.equal(member.core.role, 'leader');
    assert.equal(member.core.lease?.deadline, member.fenceDeadlines.at(-1));
    assert.equal(member.shared.rounds(), member.fenceDeadlines.length);
  });

  test('counts an extension from the send, and only with a quorum', () => {
    const member = leader();
    member.clock.advance(45);
    const round = defined(member.sent[0], 'a heartbeat');
    member.clock.advance(100);
    member.ack({ ...round, to: 'd' });
    member.ack({ ...round, round: 99 });
    assert.deepEqual(member.fenceDeadlines, []);

    member.ack(round);

    assert.deepEqual(member.fenceDeadlines, [1_045 + 225]);
  });

  test('does not revive an expired lease', () => {
    const member = leader();
    member.clock.advance(45);
    const round = defined(member.sent[0], 'a heartbeat');
    member.clock.advance(180);

    member.ack(round);

    assert.deepEqual(member.fenceDeadlines, []);
    assert.equal(member.mandates.leaseUntil(member.core.term), 1_225);
  });

  test('loses the lease if its main thread hangs', () => {
    const member = leader();
    member.stall(3 * standbyLimitMs(lan));

    assert.ok(member.mandates.leaseUntil(member.core.term) < 1_225 + standbyLimitMs(lan));
    member.step();
    assert.notEqual(member.core.role, 'leader');
  });

  test('without acks binds its followers no longer than its main thread would', () => {
    const member = leader();
    let boundUntil = 0;
    for (let passed = 0; passed < 500; passed++) {
      member.clock.advance(1);
      for (const { promiseMs } of member.sent.splice(0)) {
        boundUntil = Math.max(boundUntil, member.clock.now() + promiseMs);
      }
    }

    assert.ok(boundUntil > 1_230 && boundUntil <= 1_000 + 225 + 100, `${boundUntil}`);
  });

  test('leaves a shut fence shut', () => {
    const member = leader();
    member.mandates.setFenceOpen(false);
    member.stall(300);

    assert.ok(member.shared.rounds() > 0);
    assert.deepEqual(member.fenceDeadlines, []);
  });

  test('is not extended, nor bound, after its release', () => {
    const member = leader();
    member.stall(100);
    member.clock.advance(lan.heartbeatMs);
    const [late, renewals] = [defined(member.sent[0], 'a heartbeat'), member.shared.rounds()];
    member.core.raft.releaseLease(member.clock.now());
    member.step();

    member.ack(late);

    assert.equal(member.shared.rounds(), renewals);
    assert.equal(member.grantsVote({ term: 9, lastTerm: 8 }), true);
  });

  test('counts no acknowledgement from before a change of the voters', () => {
    const member = leader();
    member.clock.advance(45);
    const early = defined(member.sent.splice(0)[0], 'a heartbeat');
    const change: ConfChange = { mode: 'simple', changes: [{ type: 'remove', id: 'c' }] };
    member.core.raft.proposeConfChange(change, encodeChange(change));
    member.step(...acks(member.step()));
    const current = defined(member.sent[0], 'a heartbeat to the remaining voter');
    assert.deepEqual([member.sent.length, current.round], [1, early.round]);

    member.ack(early);
    assert.deepEqual(member.fenceDeadlines, []);
    member.ack(current);
    assert.equal(member.fenceDeadlines.length, 1);
  });
});

test('two real threads never see each other’s half-written state', async () => {
  const shared = new SharedLease();
  const module = new URL('../../../src/cluster/standby/shared-lease.ts', import.meta.url);
  const writes = 200_000;
  const writer = new Worker(
    `import(${JSON.stringify(module.href)}).then(({ SharedLease }) => {
      const shared = new SharedLease(require('node:worker_threads').workerData);
      for (let at = 1; at <= ${writes}; at++) shared.publish(at, at, at);
    })`,
    { eval: true, workerData: shared.memory },
  );
  let hasEnded = false;
  writer.once('exit', () => {
    hasEnded = true;
  });
  try {
    while (!hasEnded) {
      for (let reads = 0; reads < 10_000; reads++) {
        const { until, ownProofAt, provenAt } = shared.read();
        assert.ok(until === ownProofAt && until === provenAt, 'a mix of two writes');
      }
      await nextTurn();
    }
    assert.equal(shared.read().until, writes);
  } finally {
    await writer.terminate();
  }
});

test('a read waits for the write that another thread has begun', async () => {
  const shared = new SharedLease();
  shared.publish(1, 10, 0);
  const module = new URL('../../../src/cluster/standby/shared-lease.ts', import.meta.url);
  // The writer reads its clock under the lock, and stays there until a thread waits for that.
  await using writer = new Worker(
    `import(${JSON.stringify(module.href)}).then(({ SharedLease }) => {
      const { workerData, parentPort } = require('node:worker_threads');
      const lock = new Int32Array(workerData, 0, 1);
      const now = () => {
        parentPort.postMessage('locked');
        while (Atomics.notify(lock, 0) === 0);
        return 0;
      };
      new SharedLease(workerData).extendPromise(1, { now }, 20);
    })`,
    { eval: true, workerData: shared.memory },
  );
  await once(writer, 'message');
  assert.equal(shared.read().until, 20);
});
