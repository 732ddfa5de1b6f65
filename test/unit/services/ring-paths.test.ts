/**
 * Follows packets through the hosts of a ring. A packet that neither visits its connection's host
 * nor is dropped on its way is reset by the host at which it ends.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { FRESH_MOVE_MS, MAX_FORMER_OWNERS } from '../../../src/cluster/state/former-owners.ts';
import { Reordering } from '../../../src/services/holder/reordering.ts';
import { nextHopsOf, ROUTER_LAG_MS, ringOf } from '../../../src/services/holder/ring.ts';
import type { NextHops } from '../../../src/vip/responder.ts';
import { chosenHop } from '../../conformance/fake-responder.ts';
import type { SegmentHost } from './segment.ts';
import { begin, GRANT_MS, vip } from './silent-host.ts';

type HopsOf = (mac: string) => NextHops | null | undefined;

/** The last entry of the path of a packet that is dropped. */
const DROPPED = 'dropped';
/** By then, every exception has ended. */
const SETTLED_MS = ROUTER_LAG_MS + 1_000;

/**
 * The hosts that a client's packet visits if none of them has its connection.
 *
 * @param made how many hops the packet seems to have made already, because its TTL is low
 */
function pathFrom(entry: string, hopsOf: HopsOf, made = 0): readonly string[] {
  const path = [entry];
  for (let [sender, host] = ['client', entry]; made + path.length <= MAX_FORMER_OWNERS; ) {
    const hops = hopsOf(host);
    if (hops == null) break;
    [sender, host] = [host, chosenHop(hops, made + path.length - 1, sender) ?? DROPPED];
    path.push(host);
  }
  return path;
}

function hopsAmong(hosts: readonly SegmentHost[]): HopsOf {
  return (mac) => hosts.find((it) => it.mac === mac)?.responder.handovers.hops.get(vip);
}

function assertVisits(path: readonly string[], hosts: readonly string[], situation: unknown): void {
  if (hosts.every((host) => path.includes(host))) return;
  assert.fail(`${JSON.stringify(situation)}: the path ${path} misses one of ${hosts}`);
}

function assertNoReset(
  path: readonly string[],
  hosts: readonly string[],
  situation: unknown,
): void {
  if (!path.includes(DROPPED)) assertVisits(path, hosts, situation);
}

const plainMove = { isAdopter: false, isRevoked: false };
const ids = ['n1', 'n2', 'n3', 'n4'];

/** What the log says of a VIP. Each host's ID also serves as its MAC. */
interface Log {
  readonly owner: string | null;
  readonly formers: readonly string[];
}

/** The log before a move, between the two owners, and afterward. */
type Move = readonly [Log, Log, Log];

/**
 * The next hops of a host that has just applied these stages of a move.
 *
 * @param skipped the hosts that are gone, or two hosts between which the path is blocked
 */
function hopsAfter(
  stages: readonly Log[],
  selfId: string,
  skipped: readonly string[] = [],
): NextHops | null {
  const facts = { selfId, isOwnerLost: false, hasAdopted: false, unrecordedAt: -1 };
  const positions = stages.map((log) => ringOf({ ...facts, ...log }));
  const reordering = new Reordering(selfId);
  for (const [at, position] of positions.entries()) {
    const now = at === 0 ? -SETTLED_MS : 0;
    const isRevoked = stages[at]?.owner === null;
    if (position !== null) reordering.follow(position, { ...plainMove, isRevoked }, now);
  }
  const position = positions.at(-1);
  // The last host has no table, unless it has kept one.
  if (position == null || positions.every((it) => it?.isLast !== false)) return null;
  const isAffected = skipped.length === 1 || skipped.includes(selfId);
  const macs = new Map(
    ids.filter((id) => !(isAffected && skipped.includes(id))).map((id) => [id, id]),
  );
  const holderReachesAll = !skipped.includes(position.order[0] ?? '');
  const exception = holderReachesAll ? reordering.exceptionAt(0, () => 'answering') : undefined;
  return nextHopsOf(position, macs, exception);
}

/** Every move that can follow up to `earlier` other moves. A new host is always the lowest one. */
function* movesAfter(log: Log, earlier: number): Generator<Move> {
  const formers = [...new Set([defined(log.owner, 'the owner'), ...log.formers])];
  for (const owner of ids.slice(0, formers.length + 1).filter((id) => id !== log.owner)) {
    yield [log, { owner: null, formers }, { owner, formers }];
    if (earlier > 0) yield* movesAfter({ owner, formers }, earlier - 1);
  }
}

/** Each way to give each host one of the values. */
function mixturesOf<T>(values: readonly T[]): readonly Readonly<Record<string, T>>[] {
  return ids.reduce<Record<string, T>[]>(
    (all, id) => all.flatMap((known) => values.map((value) => ({ ...known, [id]: value }))),
    [{}],
  );
}

const moves = [...movesAfter({ owner: 'n1', formers: [] }, 4)].map((move) => ({
  move,
  previous: defined(move[0].owner, 'the previous owner'),
  owner: defined(move[2].owner, 'the new owner'),
  formers: move[2].formers,
}));

test('no connection is reset, in whichever order the hosts learn of a move', () => {
  for (const { move, previous, owner, formers } of moves) {
    for (const applied of mixturesOf([2, 3])) {
      const hopsOf: HopsOf = (id) => hopsAfter(move.slice(0, applied[id]), id);
      for (const entry of applied[owner] === 3 ? [previous, owner] : [previous])
        assertNoReset(pathFrom(entry, hopsOf), formers, { move, applied });
    }
  }
});

test('a packet is dropped only if the VIP has returned to the third of four hosts', () => {
  for (const { move, previous, owner, formers } of moves) {
    const hopsOf: HopsOf = (id) => hopsAfter(move, id);
    assertVisits(pathFrom(owner, hopsOf), formers, move);
    const isThirdOfFour = formers.length === 4 && formers[2] === owner;
    assert.equal(pathFrom(previous, hopsOf).includes(DROPPED), isThirdOfFour);
  }
});

test('a holder that resumes after a failover resets nothing before it has read the log', () => {
  for (const { move, previous, owner, formers } of moves) {
    const hopsOf: HopsOf = (id) => hopsAfter(id === previous ? move.slice(0, 1) : move, id);
    for (const entry of [previous, owner]) assertNoReset(pathFrom(entry, hopsOf), formers, move);
  }
});

test('a packet visits every other former owner if one is gone', () => {
  for (const { move, owner, formers } of moves) {
    for (const gone of formers.filter((id) => id !== owner)) {
      const path = pathFrom(owner, (id) => hopsAfter(move, id, [gone]));
      const living = formers.filter((id) => id !== gone);
      assertVisits(path, living, { move, gone });
      assert.ok(!path.includes(gone) && !path.includes(DROPPED));
    }
  }
});

/** A host may have neither rule, or may not recognize its senders because MACs are rewritten. */
const HOST_KINDS = {
  usual: (hops: NextHops): NextHops => hops,
  plain: ({ next }: NextHops): NextHops => ({ next }),
  blind: ({ next, exception }: NextHops): NextHops =>
    exception?.maxHops === undefined
      ? { next }
      : {
          next,
          exception: { maxHops: exception.maxHops, to: exception.to, until: exception.until },
        },
};
const kindMixtures = mixturesOf(['usual', 'plain', 'blind'] as const);

test('no second hop or exception resets a connection that the next hops alone would keep', () => {
  const blockedPairs = [[], ...ids.flatMap((a, at) => ids.slice(at + 1).map((b) => [a, b]))];
  const distinct = new Map(
    moves.map((it) => [`${it.formers.length} ${it.formers.indexOf(it.owner)}`, it]),
  );
  for (const { move, owner } of distinct.values()) {
    for (const pair of blockedPairs) {
      const hopsOf = (id: string, stages = 3): NextHops | null =>
        hopsAfter(move.slice(0, stages), id, pair);
      const plain = (hops: NextHops | null | undefined) => hops && HOST_KINDS.plain(hops);
      for (const applied of mixturesOf([2, 3])) {
        const hops = new Map(ids.map((id) => [id, hopsOf(id, applied[id])]));
        for (const made of [0, 1, 2]) {
          // Every client sends to the new holder in the end.
          const lasting = pathFrom(owner, (id) => plain(hopsOf(id)), made);
          for (const entry of ids) {
            const path = pathFrom(entry, (id) => plain(hops.get(id)), made);
            const kept = path.filter((id) => lasting.includes(id));
            for (const kinds of kindMixtures) {
              const ofKind: HopsOf = (id) => {
                const own = hops.get(id);
                return own && HOST_KINDS[kinds[id] ?? 'usual'](own);
              };
              assertNoReset(pathFrom(entry, ofKind, made), kept, { move, pair, applied, kinds });
            }
          }
        }
      }
    }
  }
});

test('an exception lasts through the pause of the previous holder, and then ends', async () => {
  const { segment, cluster, first, second } = await begin({ hasOneOwner: true });
  const [third, fourth] = [
    defined(cluster.hosts[2], 'a host'),
    defined(cluster.hosts[3], 'a host'),
  ];
  for (const host of [second, third, fourth]) {
    cluster.move(vip, host);
    await segment.run(500);
  }
  const queuedPath = (): readonly string[] => pathFrom(fourth.mac, hopsAmong(cluster.hosts));
  fourth.isPlugged = false;
  cluster.move(vip, second);
  await segment.run(4_000);
  fourth.isPlugged = true;
  assert.deepEqual(queuedPath(), [fourth.mac, third.mac, DROPPED]);
  await segment.run(SETTLED_MS);
  assert.deepEqual(queuedPath(), [fourth.mac, third.mac, first.mac]);
});

test('an exception ends when the previous holder is gone, although its silence goes on', () => {
  const reordering = new Reordering('n2');
  const facts = { selfId: 'n2', isOwnerLost: false, hasAdopted: false, unrecordedAt: -1 };
  const position = defined(ringOf({ ...facts, owner: 'n2', formers: ids.toReversed() }), 'a ring');
  reordering.follow(position, plainMove, 0);
  assert.ok(reordering.exceptionAt(1_000, () => 'silent'));
  reordering.exceptionAt(2_000, () => 'skipped');
  assert.equal(
    reordering.exceptionAt(2_100, () => 'silent'),
    undefined,
  );
  const flapping = new Reordering('n2');
  flapping.follow(position, plainMove, 0);
  const seconds = Array.from({ length: 20 }, (_, at) => at);
  const lasted = seconds.filter((at) => flapping.exceptionAt(at * 1_000, () => 'silent'));
  assert.equal(lasted.at(-1), 5);
});

test('if the agent stops, the kernel ends a drop when the agent would have', () => {
  const facts = { selfId: 'n2', isOwnerLost: false, hasAdopted: false, unrecordedAt: -1 };
  const position = defined(ringOf({ ...facts, owner: 'n2', formers: ids.toReversed() }), 'a ring');
  const macs = new Map(ids.map((id) => [id, id]));
  const stopsAt = 1_000;
  for (const silentUntil of [0, 600, Infinity]) {
    const reordering = new Reordering('n2');
    reordering.follow(position, plainMove, 0);
    const hopsAt = (now: number): NextHops => {
      const due = reordering.exceptionAt(now, () => (now < silentUntil ? 'silent' : 'answering'));
      return defined(nextHopsOf(position, macs, due), 'next hops');
    };
    const sender = defined(hopsAt(0).exception?.from, 'an exception for a sender').host;
    const lastWritten = hopsAt(stopsAt);
    for (let now = stopsAt; now < 10_000; now += 100) {
      const expected = chosenHop(hopsAt(now), 1, sender);
      const situation = `at ${now} ms, after a silence of ${silentUntil} ms`;
      assert.equal(chosenHop(lastWritten, 1, sender, now), expected, situation);
    }
  }
});

test('a previous holder that resumes from a pause sends its queued packets on the detour', () => {
  const formers = ['n3', 'n2', 'n1'];
  const before = { owner: 'n3', formers: formers.slice(1) };
  const hops = defined(hopsAfter([before, { owner: 'n2', formers }], 'n3'), 'next hops');
  assert.equal(hops.next, 'n1');
  assert.equal(chosenHop(hops, 0, 'client', 5_000), 'n2');
});

test('a packet that comes back is not passed to a host whose agent has stopped', async () => {
  const { segment, cluster, first, second } = await begin({ hasOneOwner: true });
  const third = defined(cluster.hosts[2], 'a host');
  for (const host of [second, third, second]) {
    cluster.move(vip, host);
    if (host === third) cluster.kill(first);
    await segment.run(500);
  }
  const hops = (): NextHops | null | undefined => hopsAmong(cluster.hosts)(second.mac);
  await segment.run(SETTLED_MS);
  assert.deepEqual(hops(), { next: third.mac });
  cluster.start(first);
  await segment.run(SETTLED_MS);
  assert.deepEqual(hops(), { next: third.mac, second: first.mac });
  await segment.run(FRESH_MOVE_MS);
  cluster.kill(first);
  first.isPlugged = false;
  await segment.run(10_000);
  first.isPlugged = true;
  await segment.run(SETTLED_MS);
  assert.deepEqual(hops(), { next: third.mac }, 'while the host boots');
});

test('a detour does not lead past a host that only the new holder has abandoned', async () => {
  const { segment, cluster, first, second } = await begin({ hasOneOwner: true });
  const [third, fourth] = [
    defined(cluster.hosts[2], 'a host'),
    defined(cluster.hosts[3], 'a host'),
  ];
  const moveTo = async (host: SegmentHost): Promise<void> => {
    cluster.move(vip, host);
    await segment.run(SETTLED_MS);
  };
  await moveTo(second);
  await moveTo(third);
  third.isPlugged = false;
  await segment.run(GRANT_MS);
  cluster.failOver(third);
  await segment.run(9_000);
  const heir = defined(
    [first, second].find((it) => segment.holders(vip).includes(it)),
    'an heir',
  );
  third.isPlugged = true;
  await segment.run(SETTLED_MS);
  await moveTo(fourth);
  cluster.move(vip, heir);
  await segment.run(500);
  const hosts = [first, second, third, fourth].map(({ mac }) => mac);
  assertVisits(pathFrom(fourth.mac, hopsAmong(cluster.hosts)), hosts, 'from the previous holder');
});

test('a packet is not led to a returned owner that cannot reach the last host', async () => {
  const { segment, cluster, first, second } = await begin({ hasOneOwner: true });
  const third = defined(cluster.hosts[2], 'a host');
  for (const host of [second, third, second]) {
    cluster.move(vip, host);
    await segment.run(500);
  }
  assert.equal(pathFrom(third.mac, hopsAmong(cluster.hosts))[1], second.mac);
  cluster.block(first, second);
  assert.equal(pathFrom(third.mac, hopsAmong(cluster.hosts))[1], first.mac);
});

/** Each list has the holders before the sole voter, which is host 0, the oldest first. */
for (const earlier of [[], [1], [3], [1, 2], [2, 1], [3, 2, 1], [2, 1, 3], [1, 3, 2]]) {
  for (const following of [1, 2, 3]) {
    test(`after the holders ${[...earlier, 0]} and an adoption, a move to ${following} resets nothing`, async () => {
      const { segment, cluster, first } = await begin({ voters: 1, hasOneOwner: true });
      const hostAt = (at: number): SegmentHost => defined(cluster.hosts[at], 'a host');
      const served = [first, ...earlier.map(hostAt)].map(({ mac }) => mac);
      const pathAt = ({ mac }: SegmentHost): readonly string[] =>
        pathFrom(mac, hopsAmong(cluster.hosts));
      const checkMove = async (from: SegmentHost, to: SegmentHost): Promise<void> => {
        for (const entry of [from, to])
          assertNoReset(pathAt(entry), served, `${from.id} to ${to.id}`);
        await segment.run(SETTLED_MS);
        assertVisits(pathAt(to), served, `long after ${from.id} to ${to.id}`);
      };
      for (const host of earlier.length > 0 ? [...earlier.map(hostAt), first] : []) {
        cluster.move(vip, host);
        await segment.run(500);
      }
      first.responder.handovers.connected.add(vip);
      first.isPlugged = false;
      for (const host of cluster.hosts.slice(1)) host.hasGrant = false;
      await segment.until(() => segment.holders(vip).length > 0);
      await segment.run(1_000);
      const adopter = defined(segment.holders(vip)[0], 'an adopter');
      assertNoReset(pathAt(adopter), served, 'when the voter resumes');
      first.isPlugged = true;
      for (const host of cluster.hosts) host.hasGrant = true;
      await segment.until(() => !segment.holders(vip).includes(adopter));
      await segment.run(1_000);
      await checkMove(adopter, first);
      cluster.move(vip, hostAt(following));
      await segment.run(500);
      await checkMove(first, hostAt(following));
      cluster.move(vip, null);
      assertNoReset(pathAt(hostAt(following)), served, 'between two owners');
    });
  }
}
