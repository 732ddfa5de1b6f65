/** Grants at the edges that random runs hardly reach: extreme drift, and restarts. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { defined } from '../../../src/base/assert.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { Grantor, type GrantorDeps } from '../../../src/cluster/grants/grantor.ts';
import { Grants, type GrantsDeps } from '../../../src/cluster/grants/grants.ts';
import { allVips, type Host } from '../../../src/cluster/grants/host.ts';
import { GrantLedger } from '../../../src/cluster/grants/ledger.ts';
import { hasShortGrants, mayShortenGrants } from '../../../src/cluster/grants/length.ts';
import { decodeCommand, encodeCommand } from '../../../src/cluster/state/codec.ts';
import {
  HANDOVER_MS,
  isFailover,
  isFreshFailover,
  recordOf,
} from '../../../src/cluster/state/former-owners.ts';
import {
  type Allocation,
  noServices,
  type PlaceVips,
} from '../../../src/cluster/state/services.ts';
import {
  type ClusterState,
  emptyState,
  FORMAT_VERSION,
  type Member,
} from '../../../src/cluster/state/state.ts';
import { CLOCK_DRIFT } from '../../../src/cluster/timing/timing.ts';
import type { ClusterView } from '../../../src/cluster/view.ts';
import type { Grant, GrantRequest } from '../../../src/raft/message.ts';
import { FakeClock } from '../../conformance/fakes.ts';
import { pool } from '../../sim/services.ts';

/** A follower's process, which has made its request at 0 on its clock. */
function follower(
  seed: number,
  controlsKernel = true,
): { request: GrantRequest; deadlineBy: (grant: Grant) => number; leave: () => Promise<unknown> } {
  const state = { ...emptyState, spec: { ...emptyState.spec, pools: [pool] } };
  const envelope = { from: 'a', to: 'b', term: 1, round: 1 };
  let request: GrantRequest | undefined;
  let deadline = 0;
  const grants = new Grants({
    clock: { now: () => 0, wallNow: () => 0, after: () => assert.fail('a follower sets no timer') },
    log: silentLogger,
    rng: prng(seed),
    node: {
      view: () => ({ state, role: 'follower', appliedIndex: 1, term: 1 }),
      isRunning: () => true,
    } as unknown as GrantsDeps['node'],
    holder: {
      assign: () => undefined,
      extend: (until) => {
        deadline = until;
      },
      refusals: () => [],
      controlsKernel: () => controlsKernel,
    },
    send: (message) => {
      if (message.type === 'heartbeat-reply') request = message.grantRequest;
    },
  });
  grants.update();
  grants.send({
    ...envelope,
    type: 'heartbeat-reply',
    eligibility: { eligible: true, reason: '' },
  });
  return {
    request: defined(request, 'the request'),
    leave: () => grants.leave().then(() => request?.refuses),
    deadlineBy: (grant) => {
      grants.received({ ...envelope, type: 'heartbeat', promiseMs: 230, commit: 1, grant });
      return deadline;
    },
  };
}

function issued(request: GrantRequest): { ledger: GrantLedger; grant: Grant } {
  const ledger = new GrantLedger(-5_000, 1_000);
  ledger.issue('a', request, 0, 0);
  return { ledger, grant: defined(ledger.latest('a'), 'the grant') };
}

test('the slowest clock ends a grant before the fastest leader reassigns', () => {
  const { request, deadlineBy } = follower(1);
  const { ledger, grant } = issued(request);
  const onLeaderClock = (deadlineBy(grant) / (1 - CLOCK_DRIFT)) * (1 + CLOCK_DRIFT);
  assert.ok(!ledger.hasExpired('a', onLeaderClock));
  assert.ok(ledger.hasExpired('a', onLeaderClock + 1));
});

test('a short grant ends before the next leader reassigns, however late it was issued', () => {
  for (const ageMs of [0, 57, 224]) {
    const { request, deadlineBy } = follower(1);
    const ledger = new GrantLedger(-5_000, 730);
    // The slowest clock measures the age, and the request arrives at once.
    ledger.provenAt = -ageMs * (1 - CLOCK_DRIFT);
    ledger.issue('a', request, 0, 0);
    const endsAt = deadlineBy(defined(ledger.latest('a'), 'the grant')) / (1 - CLOCK_DRIFT);
    const next = new GrantLedger(300, 730, -ageMs * (1 + CLOCK_DRIFT));
    assert.ok(!next.hasExpired('a', endsAt * (1 + CLOCK_DRIFT)), `${ageMs} ms`);
  }
});

test('a new leader gives up on its predecessor first', () => {
  const ledger = new GrantLedger(300, 730, 0);
  ledger.suspect('a', 530);
  const live = (now: number): string[] => ['a', 'b'].filter((id) => ledger.stability(id, now));
  assert.deepEqual([live(729), live(730), live(1_030)], [['a', 'b'], ['b'], []]);
});

test('grants are short only with a moderate configuration', () => {
  const stateOf = (services: number): ClusterState => ({
    ...emptyState,
    services: {
      ...noServices,
      grantMs: 730,
      allocations: new Map(Array.from({ length: services }, (_, n) => [`${n}`, {} as Allocation])),
    },
  });
  assert.ok(mayShortenGrants(stateOf(512)) && hasShortGrants(stateOf(512)));
  assert.ok(!mayShortenGrants(stateOf(513)));
});

test('a new leader counts from before its election only if the grants were short', () => {
  /** Whether a silent member may still have a grant, 10 ms before one from the election ends. */
  const isWaitedFor = (grantMs: number): boolean => {
    const members = ['a', 'b'].map((id) => ({ id }));
    const assignments = new Map([['10.0.0.9', { owner: 'b', revoked: true, index: 5 }]]);
    const state = { ...emptyState, members, services: { ...noServices, grantMs, assignments } };
    const lease = { deadline: 60_000, claimNotBefore: 0, leaderlessSince: 700 };
    const viewAt = (atMs: number) =>
      ({ state, lease, term: 2, ownTermApplied: true, atMs }) as unknown as ClusterView;
    const node = { timing: () => ({ timing: { promiseMs: 230 } }) } as GrantorDeps['node'];
    const grantor = new Grantor({ clock: new FakeClock(), log: silentLogger, node });
    grantor.hosts(viewAt(1_000));
    return grantor.isMoving(viewAt(1_000 + grantMs - 10));
  };

  assert.equal(isWaitedFor(730), false);
  assert.equal(isWaitedFor(1_000), true, 'a long grant counts from its issue');
});

test('an agent that cannot remove the VIPs of its predecessor reports nothing', () => {
  assert.throws(() => follower(1, false), /the request is missing/);
});

test('a member without a VIP also reports that it stops, so that it gets none', async () => {
  const { request, leave } = follower(1);
  assert.deepEqual([request.refuses, await leave()], [[], [allVips]]);
});

test('a restarted agent ignores a grant for the previous process', () => {
  assert.equal(follower(2).deadlineBy(issued(follower(1).request).grant), 0);
});

test('a leader assigns no Service VIP while it still holds VIPs that have left the spec', () => {
  const clock = new FakeClock();
  const allocation = { address: '10.0.0.9', pool: pool.name, services: [], localMembers: null };
  const state = {
    ...emptyState,
    members: [{ id: 'a' }],
    services: { ...noServices, allocations: new Map([[allocation.address, allocation]]) },
  };
  const lease = { deadline: 60_000, claimNotBefore: 0 };
  const view = () => ({
    state,
    lease,
    term: 1,
    ownTermApplied: true,
    appliedIndex: 1,
    atMs: clock.now(),
  });
  const proposals: { readonly assign: readonly unknown[] }[] = [];
  let isWithdrawing = true;
  const node = {
    view,
    isRunning: () => true,
    hasAppliedCommitted: () => true,
    timing: () => ({ timing: { promiseMs: 230 } }),
    propose: (command: (typeof proposals)[number]) => new Promise(() => proposals.push(command)),
  } as unknown as GrantorDeps['node'];
  const grantor = new Grantor({
    clock,
    log: silentLogger,
    node,
    isWithdrawing: () => isWithdrawing,
  });

  grantor.request('a', { incarnation: 1, askedAt: 0, applied: 1, refuses: [] });
  clock.advance(200);
  assert.equal(proposals.length, 0);

  isWithdrawing = false;
  clock.advance(100);
  assert.equal(proposals[0]?.assign.length, 1);
});

test('a leader renews the handover of a former owner that reports connections', () => {
  const clock = new FakeClock();
  const address = '10.0.0.9';
  const formerOwners = new Map([
    [address, [{ id: 'a', releasedWallMs: clock.wallNow() - HANDOVER_MS / 2 }]],
  ]);
  const state = {
    ...emptyState,
    members: [{ id: 'a', formatVersion: FORMAT_VERSION }],
    services: { ...noServices, formerOwners },
  };
  const lease = { deadline: 60_000, claimNotBefore: 0 };
  const proposals: PlaceVips[] = [];
  const node = {
    view: () => ({
      state,
      lease,
      term: 1,
      ownTermApplied: true,
      appliedIndex: 1,
      atMs: clock.now(),
    }),
    isRunning: () => true,
    hasAppliedCommitted: () => true,
    timing: () => ({ timing: { promiseMs: 230 } }),
    propose: (command: PlaceVips) => new Promise(() => proposals.push(command)),
  } as unknown as GrantorDeps['node'];
  const vips = { standingBy: [], connected: [address, '10.0.0.10'] };
  new Grantor({ clock, log: silentLogger, node }).request('a', { ...follower(1).request, vips });
  clock.advance(1);
  const command = defined(proposals[0], 'a proposal');
  assert.deepEqual(command.renewed?.owners, [{ address, id: 'a' }]);
  const { renewed } = decodeCommand(encodeCommand(command)) as PlaceVips;
  assert.deepEqual(renewed, { ...command.renewed, nowWallMs: command.renewed.nowWallMs + 0.25 });
});

test('a leader says whether the owners have failed, unless a command has both kinds', () => {
  const clock = new FakeClock();
  const members = ['lost', 'live'].map((id) => ({ id, formatVersion: 8 }) as Member);
  const assignments = new Map(
    members.map(({ id }) => [`of-${id}`, { owner: id, revoked: false, index: 1 }]),
  );
  const state = { ...emptyState, members, services: { ...noServices, assignments } };
  const grantor = new Grantor({ clock, log: silentLogger, node: {} as GrantorDeps['node'] });
  /** Whether a member sees a failover, with a right clock and with one that is 30 s ahead. */
  const recorded = (...revoke: string[]): boolean[] => {
    const planned = grantor.planned(state, revoke, new Map([['live', {} as Host]]));
    const command: PlaceVips = { type: 'place-vips', revoke, assign: [], grantMs: null };
    const decoded = decodeCommand(encodeCommand({ ...command, ...planned })) as PlaceVips;
    const former = recordOf('', defined(decoded.planned, 'the record'));
    const isOldEnough = isFreshFailover(former, clock.wallNow());
    assert.equal(isOldEnough, revoke.includes('of-lost'), 'for members of earlier versions');
    return [0, 30_000].map((aheadMs) => isFailover(former, clock.wallNow() + aheadMs));
  };
  assert.deepEqual(recorded('of-lost'), [true, true]);
  assert.deepEqual(recorded('of-live'), [false, false]);
  assert.deepEqual(recorded('of-lost', 'of-live'), [true, false]);
});

test('a reelected leader sends no notice about a placement of its earlier term', () => {
  const clock = new FakeClock();
  const allocation = { address: '10.0.0.9', pool: pool.name, services: [], localMembers: null };
  const state = {
    ...emptyState,
    members: [{ id: 'a' }],
    services: { ...noServices, allocations: new Map([[allocation.address, allocation]]) },
  };
  const lease = { deadline: 60_000, claimNotBefore: 0 };
  let tenure = { term: 1, ownTermApplied: true };
  const node = {
    view: () => ({ state, lease, ...tenure, appliedIndex: 1, atMs: clock.now() }),
    isRunning: () => true,
    hasAppliedCommitted: () => true,
    timing: () => ({ timing: { promiseMs: 230 } }),
    propose: () => Promise.withResolvers().promise,
  } as unknown as GrantorDeps['node'];
  const grantor = new Grantor({ clock, log: silentLogger, node });
  grantor.request('a', { incarnation: 1, askedAt: 0, applied: 1, refuses: [] });
  clock.advance(2_000);
  assert.equal(grantor.notice('a')?.kind, 'stalled');

  tenure = { term: 3, ownTermApplied: false };
  assert.equal(grantor.notice('a'), undefined);
});

for (const [promiseMs, waitMs] of [
  [230, 300],
  [1_200, 1_200],
] as const) {
  test(`with a promise of ${promiseMs} ms, a stopping agent waits ${waitMs} ms for a move`, async () => {
    const assignments = new Map([['10.0.0.200', { owner: 'a', revoked: false, index: 1 }]]);
    const spec = { ...emptyState.spec, pools: [pool] };
    const state = { ...emptyState, spec, services: { ...noServices, assignments } };
    const clock = new FakeClock();
    const grants = new Grants({
      clock,
      log: silentLogger,
      rng: prng(1),
      node: {
        view: () => ({ state, selfId: 'a', role: 'follower', appliedIndex: 1, term: 1 }),
        isRunning: () => true,
        timing: () => ({ timing: { promiseMs } }),
      } as unknown as GrantsDeps['node'],
      holder: { assign: () => undefined, extend: () => undefined, refusals: () => [] },
      send: () => undefined,
    });
    grants.update();
    const leaving = grants.leave().then(() => 'gave up');

    clock.advance(waitMs - 1);
    assert.equal(await Promise.race([leaving, setImmediate('waits')]), 'waits');
    clock.advance(1);
    assert.equal(await Promise.race([leaving, setImmediate('waits')]), 'gave up');
  });
}

/** How long a stopping agent waits for its VIPs, of which five move in each step. */
async function waitedMs(vipCount: number, stepMs: number): Promise<number> {
  const spec = { ...emptyState.spec, pools: [pool] };
  const stateWith = (count: number): ClusterState => {
    const own = { owner: 'a', revoked: false, index: 1 };
    const assignments = new Map(Array.from({ length: count }, (_, at) => [`10.0.0.${at}`, own]));
    return { ...emptyState, spec, services: { ...noServices, assignments } };
  };
  let state = stateWith(vipCount);
  const clock = new FakeClock();
  const grants = new Grants({
    clock,
    log: silentLogger,
    rng: prng(1),
    node: {
      view: () => ({ state, selfId: 'a', role: 'follower', appliedIndex: 1, term: 1 }),
      isRunning: () => true,
      timing: () => ({ timing: { promiseMs: 1_200 } }),
    } as unknown as GrantsDeps['node'],
    holder: { assign: () => undefined, extend: () => undefined, refusals: () => [] },
    send: () => undefined,
  });
  grants.update();
  const leaving = grants.leave().then(() => true);
  const start = clock.now();
  for (let step = 1; !(await Promise.race([leaving, setImmediate(false)])); step++) {
    clock.advance(stepMs);
    state = stateWith(vipCount - 5 * step);
    grants.update();
  }
  return clock.now() - start;
}

test('the moves of many VIPs do not keep a stopping agent until systemd kills it', async () => {
  assert.equal(await waitedMs(200, 500), 9_500);
  assert.equal(await waitedMs(1_000, 100), 9_500);
});

test('a stopping agent waits for all of its VIPs if they move in time', async () => {
  assert.equal(await waitedMs(200, 200), 8_000);
  assert.equal(await waitedMs(35, 1_000), 7_000);
});
