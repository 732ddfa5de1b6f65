/**
 * Follows packets through the hosts of a ring. A packet that does not visit its connection's host
 * is reset by the host at which it ends.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { type FormerOwner, MAX_FORMER_OWNERS } from '../../../src/cluster/state/former-owners.ts';
import { nextHopsOf, ringOf } from '../../../src/services/holder/ring.ts';
import { FIRST, placeAfterYield, withUnrecorded } from '../../../src/services/holder/unrecorded.ts';
import type { NextHops } from '../../../src/vip/responder.ts';
import { chosenHop } from '../../conformance/fake-responder.ts';
import type { SegmentHost } from './segment.ts';
import { begin, vip } from './silent-host.ts';

type HopsOf = (mac: string) => NextHops | null | undefined;

/** The hosts that a client's packet visits if none of them has its connection. */
function pathFrom(entry: string, hopsOf: HopsOf): readonly string[] {
  const path = [entry];
  for (let [sender, host] = ['client', entry]; path.length <= MAX_FORMER_OWNERS; ) {
    const hops = hopsOf(host);
    if (hops == null) break;
    [sender, host] = [host, chosenHop(hops, path.length - 1, sender)];
    path.push(host);
  }
  return path;
}

function hopsAmong(hosts: readonly SegmentHost[]): HopsOf {
  return (mac) => hosts.find((it) => it.mac === mac)?.responder.handovers.hops.get(vip);
}

function assertVisits(path: readonly string[], hosts: readonly string[], situation: string): void {
  const missed = hosts.filter((host) => !path.includes(host));
  assert.deepEqual(missed, [], `${situation}: the path is ${path.join(', ')}`);
}

const ids = ['n1', 'n2', 'n3', 'n4'];

/** What the log says of a VIP. Each host's ID also serves as its MAC. */
interface Log {
  readonly owner: string | null;
  readonly formers: readonly string[];
}

/** The last host of a ring has no table, unless it has kept one. This takes the worse case. */
function hopsIn({ owner, formers }: Log, selfId: string, gone: string | null): NextHops | null {
  const flags = { isOwnerLost: false, hasAdopted: false, unrecordedAt: -1 };
  const position = ringOf({ selfId, owner, formers, ...flags });
  const hasKeptTable = formers.slice(0, -1).includes(selfId);
  if (position === null || (position.isLast && !hasKeptTable)) return null;
  return nextHopsOf(position, new Map(ids.filter((id) => id !== gone).map((id) => [id, id])));
}

/** Every move that can follow up to `earlier` other moves, with the log at each of its stages. */
function* movesAfter(log: Log, earlier: number): Generator<readonly [Log, Log, Log]> {
  const formers = [...new Set([defined(log.owner, 'the owner'), ...log.formers])];
  for (const owner of ids.filter((id) => id !== log.owner)) {
    yield [log, { owner: null, formers }, { owner, formers }];
    if (earlier > 0) yield* movesAfter({ owner, formers }, earlier - 1);
  }
}

/** Each way in which the hosts can have applied one of `stages`. */
function mixturesOf(stages: readonly Log[]): readonly ReadonlyMap<string, Log>[] {
  return ids.reduce<Map<string, Log>[]>(
    (all, id) => all.flatMap((known) => stages.map((log) => new Map(known).set(id, log))),
    [new Map()],
  );
}

const moves = [...movesAfter({ owner: 'n1', formers: [] }, 4)];

test('a packet visits every former owner, in whichever order the hosts learn of a move', () => {
  for (const [, revoked, assigned] of moves) {
    const owner = defined(assigned.owner, 'the new owner');
    const previous = defined(revoked.formers[0], 'the previous owner');
    for (const views of mixturesOf([revoked, assigned])) {
      const hopsOf: HopsOf = (id) => hopsIn(defined(views.get(id), id), id, null);
      for (const entry of views.get(owner) === assigned ? [previous, owner] : [previous]) {
        const situation = JSON.stringify({ entry, views: [...views] });
        assertVisits(pathFrom(entry, hopsOf), revoked.formers, situation);
      }
    }
  }
});

test('a holder that resumes after a failover loses no packet before it has read the log', () => {
  for (const [before, , after] of moves) {
    const hopsOf: HopsOf = (id) => hopsIn(id === before.owner ? before : after, id, null);
    // The leader prefers the most recent former owner, and otherwise any host may follow.
    if (after.formers.indexOf(defined(after.owner, 'the new owner')) > 1) continue;
    const path = pathFrom(defined(after.owner, 'the new owner'), hopsOf);
    assertVisits(path, after.formers, JSON.stringify({ before, after }));
  }
});

test('a packet visits every other former owner if one is gone', () => {
  for (const [, , log] of moves) {
    for (const gone of log.formers.filter((id) => id !== log.owner)) {
      const path = pathFrom(defined(log.owner, 'the owner'), (id) => hopsIn(log, id, gone));
      const living = log.formers.filter((id) => id !== gone);
      assertVisits(path, living, JSON.stringify({ log, gone }));
      assert.ok(!path.includes(gone));
    }
  }
});

test('a packet visits every former owner if the hosts do not recognize their senders', () => {
  for (const [, , log] of moves) {
    const hopsOf: HopsOf = (id) => {
      const hops = hopsIn(log, id, null);
      return hops && { ...hops, later: [] };
    };
    const path = pathFrom(defined(log.owner, 'the owner'), hopsOf);
    assertVisits(path, log.formers, JSON.stringify(log));
  }
});

test('an owner that has returned does not take an adopter for a later host of its ring', () => {
  const log = { owner: 'n2', formers: ['n4', 'n3', 'n2', 'n1'] };
  const adopter = ringOf({
    ...log,
    selfId: 'n3',
    formers: ['n3', ...log.formers],
    isOwnerLost: false,
    hasAdopted: true,
    unrecordedAt: 0,
  });
  const own = nextHopsOf(defined(adopter, 'a ring'), new Map(ids.map((id) => [id, id])));
  const path = pathFrom('n3', (id) => (id === 'n3' ? own : hopsIn(log, id, null)));
  assertVisits(path, ids, 'n3 has adopted the VIP');
});

test('a packet is not led to a returned owner that may take itself for the last host', () => {
  const facts = { selfId: 'n1', owner: 'n3', isOwnerLost: false, hasAdopted: false };
  const formers = ['n4', 'n1', 'n3', 'n2'];
  assert.ok(ringOf({ ...facts, formers, unrecordedAt: -1 })?.previous);
  assert.equal(ringOf({ ...facts, formers, unrecordedAt: 3 })?.previous, undefined);
});

test('an adopter goes only behind an owner that has released the VIP after its yield', () => {
  const orderAfter = (owner: string, recorded: readonly FormerOwner[]): string => {
    const yielded = placeAfterYield(FIRST, 'n1', [], 1_000);
    const place = placeAfterYield(yielded, owner, recorded, 2_000);
    const own = { id: 'adopter', releasedWallMs: 0 };
    return `${withUnrecorded(recorded, own, place).map(({ id }) => id)}`;
  };
  const at = (id: string, releasedWallMs: number): FormerOwner => ({ id, releasedWallMs });
  assert.equal(orderAfter('n3', [at('n1', 1_500), at('n2', 0)]), 'n1,adopter,n2');
  assert.equal(orderAfter('n3', [at('n1', 500), at('n2', 0)]), 'adopter,n1,n2', 'a failover');
  assert.equal(orderAfter('n1', [at('n2', 1_500), at('n1', 1_500)]), 'adopter,n2,n1', 'renewals');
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
    test(`after the holders ${[...earlier, 0]} and an adoption, a move to ${following} skips no host`, async () => {
      const { segment, cluster, first } = await begin({ voters: 1, hasOneOwner: true });
      const hostAt = (at: number): SegmentHost => defined(cluster.hosts[at], 'a host');
      const served = [first, ...earlier.map(hostAt)];
      const check = (entry: SegmentHost, when: string): void => {
        const macs = served.map(({ mac }) => mac);
        assertVisits(pathFrom(entry.mac, hopsAmong(cluster.hosts)), macs, when);
      };
      for (const host of earlier.length > 0 ? [...earlier.map(hostAt), first] : []) {
        cluster.move(vip, host);
        await segment.run(500);
      }
      first.responder.handovers.connected.add(vip);
      first.isPlugged = false;
      for (const host of cluster.hosts.slice(1)) host.hasGrant = false;
      await segment.until(() => segment.holders(vip).length > 0);
      const adopter = defined(segment.holders(vip)[0], 'an adopter');
      check(adopter, 'while the voter pauses');
      first.isPlugged = true;
      for (const host of cluster.hosts) host.hasGrant = true;
      await segment.until(() => !segment.holders(vip).includes(adopter));
      await segment.run(1_000);
      for (const entry of [adopter, first]) check(entry, `from ${entry.id} after the pause`);
      cluster.move(vip, hostAt(following));
      await segment.run(500);
      for (const entry of [first, hostAt(following)])
        check(entry, `from ${entry.id} after the move`);
    });
  }
}
