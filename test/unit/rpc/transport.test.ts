/** The transport over real TLS on loopback: authentication, delivery and independent peers. */

import assert from 'node:assert/strict';
import { createServer } from 'node:net';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { defined } from '../../../src/base/assert.ts';
import type { Append, InstallSnapshot } from '../../../src/raft/message.ts';
import { emptyConfig } from '../../../src/raft/types.ts';
import { MAX_MESSAGE_BYTES } from '../../../src/rpc/limits.ts';
import { encodeMessage } from '../../../src/rpc/raft/codec.ts';
import { dialStream } from '../../../src/rpc/raft/dial.ts';
import { NodeTls } from '../../../src/rpc/tls/material.ts';
import type { MembershipStatus } from '../../../src/rpc/tls/peer-identity.ts';
import {
  clockWithoutTimeouts,
  exchange,
  heartbeat,
  materialOf,
  patience,
  peerOf,
  shiftedClock,
  TestCluster,
  type TestNode,
  until,
} from './fixture.ts';
import { Relay } from './relay.ts';

const DAY_MS = 86_400_000;

async function clusterOf(ids: readonly string[]): Promise<TestCluster> {
  const cluster = await TestCluster.create();
  for (const id of ids) await cluster.start({ id });
  cluster.connect();
  return cluster;
}

function node(cluster: TestCluster, id: string): TestNode {
  return defined(cluster.nodes.get(id), id);
}

/** Keeps `from` calling `to` until `met`. */
async function callUntil(from: TestNode, to: string, met: () => boolean): Promise<void> {
  const timer = setInterval(() => from.rpc.transport.send(heartbeat(from.id, to)), 10).unref();
  try {
    await until(met);
  } finally {
    clearInterval(timer);
  }
}

function refused(at: TestNode, reason: string): boolean {
  return (at.rpc.counters().refused[reason] ?? 0) > 0;
}

test('three nodes exchange messages in all directions', patience, async (t) => {
  const cluster = await clusterOf(['a', 'b', 'c']);
  t.after(() => cluster.close());

  for (const from of cluster.nodes.values()) {
    for (const to of cluster.nodes.values()) if (from !== to) await exchange(from, to);
  }

  await until(() =>
    node(cluster, 'a')
      .rpc.peers()
      .every((peer) => peer.connected),
  );
  assert.equal(node(cluster, 'a').rpc.peers().length, 2);
});

test('appends and snapshots arrive whole, and the sender learns of it', patience, async (t) => {
  const cluster = await clusterOf(['a', 'b']);
  t.after(() => cluster.close());
  const [a, b] = [node(cluster, 'a'), node(cluster, 'b')];
  const data = new Uint8Array(300_000).map((_, index) => index % 251);
  const append: Append = {
    type: 'append',
    from: 'a',
    to: 'b',
    term: 1,
    prevIndex: 0,
    prevTerm: 0,
    commit: 0,
    entries: [{ index: 1, term: 1, type: 'normal', data }],
  };

  a.rpc.transport.send(snapshotOf(data));
  const snapshot = await b.next((message) => message.type === 'snapshot');
  await until(() => a.snapshots.length > 0);
  await exchange(a, b);
  await until(() => {
    a.rpc.transport.send(append);
    return b.inbox.some((message) => message.type === 'append');
  });

  assert.deepEqual(snapshot, snapshotOf(data));
  assert.deepEqual(a.snapshots, [['b', true]]);
  assert.deepEqual(
    b.inbox.find((message) => message.type === 'append'),
    append,
  );
});

test('a snapshot for a peer that is not there is reported as failed', patience, async (t) => {
  const cluster = await clusterOf(['a']);
  t.after(() => cluster.close());
  const a = node(cluster, 'a');
  const absent = peerOf(await cluster.material('b'), '127.0.0.1:1');
  a.rpc.transport.setPeers([absent]);

  a.rpc.transport.send(snapshotOf(new Uint8Array(10)));
  await until(() => a.snapshots.length > 0);

  assert.deepEqual(a.snapshots, [['b', false]]);
});

test('foreign clusters and foreign CAs are refused on both sides', patience, async (t) => {
  const cluster = await clusterOf(['a']);
  const foreign = await TestCluster.create();
  t.after(() => Promise.all([cluster.close(), foreign.close()]));
  const a = node(cluster, 'a');
  const stranger = await foreign.start({ id: 'b' });
  const namesake = await cluster.start({
    id: 'c',
    material: await materialOf(cluster.ca, 'c', { clusterId: 'other' }),
  });

  // A foreign host at a member's address. A pinned key is accepted under any CA, for rotation.
  const unpinned = ({ peer }: TestNode) => ({
    ...peer,
    publicKeyHash: namesake.peer.publicKeyHash,
  });
  stranger.rpc.transport.setPeers([unpinned(a)]);
  namesake.rpc.transport.setPeers([a.peer]);
  a.rpc.transport.setPeers([unpinned(stranger), namesake.peer]);

  // The client rejects the foreign server first. A client that does not verify is rejected by the
  // listener.
  await callUntil(stranger, 'a', () => !stranger.rpc.peers().some((peer) => peer.connected));
  const reasons = await Promise.all([
    dialFailure(a, unpinned(stranger)),
    dialFailure(a, namesake.peer),
    dialFailure(stranger, unpinned(a)),
  ]);
  assert.deepEqual(reasons, ['foreign-ca', 'foreign-cluster', 'foreign-ca']);
  assert.equal(a.inbox.length + stranger.inbox.length + namesake.inbox.length, 0);
});

test(
  'the listener refuses certificates of another CA and of another cluster',
  patience,
  async (t) => {
    const cluster = await clusterOf(['a']);
    const foreign = await TestCluster.create();
    t.after(() => Promise.all([cluster.close(), foreign.close()]));
    const a = node(cluster, 'a');

    // They trust our CA, so that only our listener can refuse them.
    const mixed = { ...(await foreign.material('b')), caCertificate: cluster.ca.certificate };
    const other = await materialOf(cluster.ca, 'c', { clusterId: 'other' });
    await dialAs({ ...mixed }, a);
    await dialAs({ ...other, clusterId: 'c-1' }, a);

    assert.equal(refused(a, 'foreign-ca'), true);
    assert.equal(refused(a, 'foreign-cluster'), true);
  },
);

test('a removed member is refused, and its open connections end', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const removed = new Set<string>();
  const membershipOf = (id: string): MembershipStatus =>
    removed.has(id) ? { kind: 'removed' } : cluster.membershipOf(id);
  const a = await cluster.start({ id: 'a', membershipOf });
  const b = await cluster.start({ id: 'b' });
  cluster.connect();
  await exchange(b, a);

  removed.add('b');
  a.rpc.transport.setPeers([]);
  await callUntil(b, 'a', () => refused(a, 'removed-member'));
  const before = a.inbox.length;
  await callUntil(b, 'a', () => (a.rpc.counters().refused['removed-member'] ?? 0) > 3);

  assert.equal(a.inbox.length, before);
});

test('a known id with another key is refused', patience, async (t) => {
  const cluster = await clusterOf(['a', 'b']);
  t.after(() => cluster.close());
  const a = node(cluster, 'a');

  await dialAs(await cluster.material('b'), a);

  assert.equal(refused(a, 'unknown-key'), true);
});

test(
  'members with expired certificates continue by pinned keys, with an alarm',
  patience,
  async (t) => {
    for (const [wallOffsetMs, word] of [
      [1_000 * DAY_MS, 'expired'],
      [-20_000 * DAY_MS, 'not-yet-valid'],
    ] as const) {
      const cluster = await TestCluster.create();
      t.after(() => cluster.close());
      const a = await cluster.start({ id: 'a', wallOffsetMs });
      const b = await cluster.start({ id: 'b', wallOffsetMs });
      cluster.connect();

      await exchange(a, b);
      await exchange(b, a, 2);

      assert.ok(a.alarms.includes(`b ${word}`), a.alarms.join());
      assert.ok(b.alarms.includes(`a ${word}`), b.alarms.join());
    }
  },
);

test('an expired certificate of an unknown node is refused', patience, async (t) => {
  const cluster = await clusterOf(['a']);
  t.after(() => cluster.close());
  const a = node(cluster, 'a');

  await dialAs(await cluster.material('x', { wallNowMs: Date.now() - 500 * DAY_MS }), a);

  assert.equal(refused(a, 'not-a-member'), true);
  assert.deepEqual(a.alarms, []);
});

test('a renewed certificate is used without a restart', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const old = await cluster.material('a', { wallNowMs: Date.now() - 500 * DAY_MS });
  const a = await cluster.start({ id: 'a', material: old });
  const b = await cluster.start({ id: 'b' });
  cluster.connect();
  await exchange(b, a);
  assert.ok(b.alarms.includes('a expired'));

  const { createRequest, issueNodeCertificate } = await import('../../../src/pki/issue.ts');
  const certificate = await issueNodeCertificate({
    ca: cluster.ca,
    csr: await createRequest({ key: old.key, name: 'a' }),
    clusterId: 'c-1',
    nodeId: 'a',
    name: 'a',
    wallNowMs: Date.now(),
  });
  a.rpc.updateCertificates({ ...old, certificate });
  b.alarms.length = 0;
  b.rpc.transport.setPeers([]);
  cluster.connect();
  await exchange(b, a, 2);

  assert.deepEqual(b.alarms, []);
});

test('a node without known peers can reply to one that connects', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const leader = await cluster.start({ id: 'leader' });
  const joiner = await cluster.start({ id: 'joiner' });
  leader.rpc.transport.setPeers([joiner.peer]);

  await exchange(leader, joiner);
  await exchange(joiner, leader, 2);

  assert.deepEqual(joiner.rpc.peers(), []);
});

test('an oversized append is dropped and reported, and the stream stays', patience, async (t) => {
  const cluster = await clusterOf(['a', 'b']);
  t.after(() => cluster.close());
  const [a, b] = [node(cluster, 'a'), node(cluster, 'b')];
  await exchange(a, b);
  const dials = a.rpc.counters().transport.dials;

  a.rpc.transport.send({
    type: 'append',
    from: 'a',
    to: 'b',
    term: 1,
    prevIndex: 0,
    prevTerm: 0,
    commit: 0,
    entries: [{ index: 1, term: 1, type: 'normal', data: new Uint8Array(MAX_MESSAGE_BYTES + 1) }],
  });
  await exchange(a, b, 2);

  assert.deepEqual(a.unreachable, ['b']);
  assert.equal(a.rpc.counters().transport.droppedMessages.log, 1);
  assert.equal(a.rpc.counters().transport.dials, dials);
});

test('invalid messages are counted and close nothing', patience, async (t) => {
  const cluster = await clusterOf(['a', 'b']);
  t.after(() => cluster.close());
  const [a, b] = [node(cluster, 'a'), node(cluster, 'b')];
  await exchange(a, b);
  const say = (bytes: Uint8Array): void => stream.write(bytes, () => undefined);
  const stream = dial(a, b.peer, () => {
    say(new Uint8Array([255, 255]));
    say(encodeMessage(heartbeat('c', 'b')));
    say(encodeMessage(heartbeat('a', 'c')));
    say(encodeMessage(emptyAppend));
    say(encodeMessage(heartbeat('a', 'b', 99)));
  });
  t.after(() => stream.abandon());

  await b.next((message) => message.type === 'heartbeat' && message.round === 99);

  assert.deepEqual(b.rpc.counters().transport.invalid, {
    malformed: 1,
    'wrong-sender': 1,
    'wrong-receiver': 1,
    'wrong-stream': 1,
  });
});

test('an unresponsive peer delays no other peer', patience, async (t) => {
  const cluster = await clusterOf(['a', 'b']);
  const hole = createServer((socket) => socket.on('error', () => undefined));
  await new Promise<void>((resolve) => hole.listen(0, '127.0.0.1', resolve));
  t.after(async () => {
    await cluster.close();
    hole.close();
  });
  const [a, b] = [node(cluster, 'a'), node(cluster, 'b')];
  const address = hole.address();
  const port = typeof address === 'object' && address !== null ? address.port : 0;
  const silent = peerOf(await cluster.material('z'), `127.0.0.1:${port}`);
  a.rpc.transport.setPeers([b.peer, silent]);

  for (let i = 0; i < 500; i++) a.rpc.transport.send(heartbeat('a', 'z', i));
  await exchange(a, b);

  assert.equal(a.rpc.counters().transport.droppedMessages.control >= 500, true);
});

test('a peer without an agent is refused, unlike a silent one', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({ id: 'a' });
  const b = await cluster.start({ id: 'b' });
  const relay = await Relay.open(defined(b.rpc.port, 'port'));
  t.after(() => relay.close());
  const isRefused = (): boolean => a.rpc.peers().some((it) => it.isRefused);
  a.rpc.transport.setPeers([{ ...b.peer, address: `127.0.0.1:${relay.port}` }]);
  await exchange(a, b);

  relay.cut();
  const accepted = relay.accepted;
  await callUntil(a, 'b', () => relay.accepted > accepted + 2);
  assert.equal(isRefused(), false);
  await relay.close();
  await callUntil(a, 'b', isRefused);
});

test('a peer is reconnected after a silent partition', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const a = await cluster.start({ id: 'a' });
  const b = await cluster.start({ id: 'b' });
  const relay = await Relay.open(defined(b.rpc.port, 'port'));
  t.after(() => relay.close());
  a.rpc.transport.setPeers([{ ...b.peer, address: `127.0.0.1:${relay.port}` }]);
  await exchange(a, b);

  relay.cut();
  const accepted = relay.accepted;
  // After a second without replies, a reconnects into the partition.
  await callUntil(a, 'b', () => relay.accepted > accepted);
  relay.heal();
  await exchange(a, b, 2);
});

test('heartbeats overtake a snapshot of 32 MB', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const clock = clockWithoutTimeouts();
  const a = await cluster.start({ id: 'a', clock });
  const b = await cluster.start({ id: 'b', clock });
  cluster.connect();
  await exchange(a, b, 0);

  const size = 32 * 1024 * 1024;
  const received = (): number => b.rpc.counters().transport.receivedSnapshotBytes;
  a.rpc.transport.send(snapshotOf(new Uint8Array(size)));
  // In each turn, because a fast machine could finish between two timers.
  while (received() === 0 && a.snapshots.length === 0) await turn(undefined, { signal: t.signal });
  a.rpc.transport.send(heartbeat('a', 'b', 1));
  await b.next((message) => message.type === 'heartbeat' && message.round === 1);

  assert.ok(received() > 0 && received() < size / 2, `it came after ${received()} bytes`);
  await b.next(({ type }) => type === 'snapshot');
});

test('an interrupted snapshot is not resent from the start', patience, async (t) => {
  const cluster = await TestCluster.create();
  t.after(() => cluster.close());
  const clock = clockWithoutTimeouts();
  const a = await cluster.start({ id: 'a', clock });
  const b = await cluster.start({ id: 'b', clock });
  const relay = await Relay.open(defined(b.rpc.port, 'port'));
  t.after(() => relay.close());
  a.rpc.transport.setPeers([{ ...b.peer, address: `127.0.0.1:${relay.port}` }]);
  const size = 8 * 1024 * 1024;
  const message = snapshotOf(new Uint8Array(size).map((_, index) => index % 251));
  const received = (): number => b.rpc.counters().transport.receivedSnapshotBytes;

  relay.breakAfter(size / 2);
  a.rpc.transport.send(message);
  await until(() => a.snapshots.length > 0);
  const before = received();
  a.rpc.transport.send(message);
  const arrived = await b.next(({ type }) => type === 'snapshot');

  assert.deepEqual(a.snapshots[0], ['b', false]);
  assert.ok(before > size / 4, `only ${before} bytes had arrived`);
  // Everything once, with the headers of its parts.
  assert.ok(received() < size * 1.01, `${received()} bytes for ${size}`);
  assert.deepEqual(arrived, message);
});

const emptyAppend: Append = {
  type: 'append',
  from: 'a',
  to: 'b',
  term: 1,
  prevIndex: 0,
  prevTerm: 0,
  commit: 0,
  entries: [],
};

function snapshotOf(data: Uint8Array): InstallSnapshot {
  const config = { ...emptyConfig, voters: ['a', 'b'] };
  const snapshot = { meta: { index: 7, term: 1, config }, data };
  return { type: 'snapshot', from: 'a', to: 'b', term: 1, snapshot };
}

function dial(
  from: Pick<TestNode, 'material'>,
  peer: TestNode['peer'],
  onOpen: () => void,
  onEnd: (error: Error | null) => void = () => undefined,
) {
  return dialStream({
    tls: new NodeTls(from.material),
    clock: shiftedClock(0),
    peer,
    kind: 'control',
    advertise: '',
    preflight: false,
    onOpen,
    onEnd,
    onTimeAlarm: () => undefined,
  });
}

/** Why `from` would not talk to `peer`. */
function dialFailure(from: TestNode, peer: TestNode['peer']): Promise<string | undefined> {
  return new Promise((resolve) => {
    dial(
      from,
      peer,
      () => resolve('accepted'),
      (error) => resolve(error?.message),
    );
  });
}

/** Dials `to` with some certificate; resolves when it was refused. */
function dialAs(material: TestNode['material'], to: TestNode): Promise<void> {
  return new Promise((resolve, reject) => {
    dial(
      { material },
      to.peer,
      () => reject(new Error('accepted')),
      () => resolve(),
    );
  });
}
