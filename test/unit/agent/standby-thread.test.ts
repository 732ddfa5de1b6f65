/** When the agent runs a standby thread, and what it does when that thread fails. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { defined } from '../../../src/base/assert.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { STANDBY_FROM_ITEMS } from '../../../src/base/thresholds.ts';
import type { Standby } from '../../../src/cluster/standby/mandates.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import { StandbyThread } from '../../../src/lease-thread/standby-thread.ts';
import type { Child } from '../../../src/process/child.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { heartbeat } from '../../raft/solo.ts';

class FakeThread implements Child {
  readonly pid = 1;
  readonly received: unknown[] = [];
  isKilled = false;
  say: (message: unknown) => void = () => undefined;
  exit: (reason: string) => void = () => undefined;

  send(message: unknown): void {
    this.received.push(message);
  }

  onMessage(listener: (message: unknown) => void): void {
    this.say = listener;
  }

  onExit(listener: (reason: string) => void): void {
    this.exit = listener;
  }

  kill(): void {
    this.isKilled = true;
  }
}

function member(id: string, role: Member['role']): Member {
  const address = `${id}:7443`;
  return { id, role, joinsAs: role, address, publicKeyHash: id } as Member;
}

function stateWith(vipCount: number, role: Member['role'] = 'voter'): ClusterState {
  const vip = { address: '10.0.0.1', interface: null, onConflict: 'defend' } as const;
  const others = [member('b', 'witness'), member('c', 'speaker')];
  return {
    ...emptyState,
    members: [member('a', role), ...others],
    spec: { ...emptyState.spec, vips: Array.from({ length: vipCount }, () => vip) },
  };
}

class Bench {
  readonly clock = new FakeClock();
  readonly threads: FakeThread[] = [];
  attached: Standby | null = null;
  #state = stateWith(1);
  #onView = (): void => undefined;
  readonly standby = new StandbyThread({
    clock: this.clock,
    log: silentLogger,
    fence: { cells: null, socket: 3 },
    material: { clusterId: '', nodeId: 'a', certificate: 'old', key: '', caCertificate: '' },
    locate: (members) => members,
    host: { spawn: () => defined(this.threads[this.threads.push(new FakeThread()) - 1], 'it') },
    node: {
      view: () => ({ selfId: 'a', leader: 'b', state: this.#state }) as ClusterView,
      onView: (listener) => {
        this.#onView = () => listener({} as ClusterView);
        return () => undefined;
      },
      setStandby: (standby) => {
        this.attached = standby;
      },
    },
  });

  constructor() {
    this.standby.start();
  }

  get thread(): FakeThread {
    return defined(this.threads.at(-1), 'a thread');
  }

  apply(state: ClusterState): this {
    this.#state = state;
    this.#onView();
    return this;
  }
}

test('there is no thread in a small cluster, nor on a member that does not vote', () => {
  assert.deepEqual(new Bench().threads, []);
  assert.deepEqual(new Bench().apply(stateWith(STANDBY_FROM_ITEMS, 'speaker')).threads, []);
});

test('the thread connects only to voters whose version has one', () => {
  const { thread } = new Bench().apply(stateWith(STANDBY_FROM_ITEMS));

  const peers = [{ id: 'b', address: 'b:7443', publicKeyHash: 'b' }];
  assert.deepEqual(thread.received.at(-1), { kind: 'peers', peers });
});

test('the thread outlasts the removal of a large spec by a minute', () => {
  const bench = new Bench().apply(stateWith(STANDBY_FROM_ITEMS)).apply(stateWith(1));
  bench.clock.advance(59_000);
  bench.apply(stateWith(STANDBY_FROM_ITEMS)).apply(stateWith(1));
  bench.clock.advance(59_000);
  assert.deepEqual([bench.threads.length, bench.thread.isKilled], [1, false]);

  bench.clock.advance(1_000);

  assert.deepEqual([bench.thread.isKilled, bench.attached], [true, null]);
});

test('a large spec waits until the leader’s thread is connected, but not for ever', async () => {
  for (const end of ['connects', 'times out']) {
    const { standby, clock, threads } = new Bench();
    let isReady = false;
    void standby.expectLoad().then(() => {
      isReady = true;
    });
    threads[0]?.say({ connected: 0 });
    await nextTurn();
    assert.equal(isReady, false);

    if (end === 'connects') threads[0]?.say({ connected: 1 });
    else clock.advance(3_001);
    await nextTurn();
    assert.ok(isReady, end);
  }
});

test('a follower runs its thread at the leader’s request, and both end after a dry run', () => {
  const [leader, follower] = [new Bench(), new Bench()];
  const run = (seconds: number): void => {
    for (let second = 0; second < seconds; second++) {
      follower.standby.received(leader.standby.mark(heartbeat({ from: 'b' })));
      for (const { clock } of [leader, follower]) clock.advance(1_000);
    }
  };
  run(1);
  follower.standby.received(heartbeat({ from: 'c', wantsStandby: true }));
  assert.deepEqual(follower.threads, []);

  void leader.standby.expectLoad();
  run(59);
  assert.deepEqual([leader.thread.isKilled, follower.thread.isKilled], [false, false]);
  assert.deepEqual(follower.standby.mark(heartbeat({})), heartbeat({}));

  run(62);
  assert.deepEqual([leader.thread.isKilled, follower.thread.isKilled], [true, true]);
  assert.deepEqual([leader.threads.length, follower.threads.length], [1, 1]);
});

test('a failed thread is replaced, with new memory and the current certificate', () => {
  const bench = new Bench().apply(stateWith(STANDBY_FROM_ITEMS));
  const first = bench.attached;
  bench.thread.say({ connected: 1 });
  bench.standby.updateCertificates({ certificate: 'new', key: '', caCertificate: '' });

  bench.thread.exit('failed');
  assert.deepEqual([bench.attached, bench.standby.connectedPeers()], [null, null]);
  bench.clock.advance(100);

  assert.equal(bench.threads.length, 2);
  assert.notEqual(bench.attached?.shared, first?.shared);
  assert.partialDeepStrictEqual(bench.thread.received[0], { material: { certificate: 'new' } });
});
