/** When a former owner reports a handover as unused, and when the leader ends one. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { handoverTimes } from '../../../src/cluster/grants/handover-times.ts';
import { allVips, type Host } from '../../../src/cluster/grants/host.ts';
import { GrantLedger } from '../../../src/cluster/grants/ledger.ts';
import { recentOwners, withRenewals } from '../../../src/cluster/state/former-owners.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, FORMAT_VERSION } from '../../../src/cluster/state/state.ts';
import { UnusedHandovers } from '../../../src/services/holder/unused-handovers.ts';
import { FakeClock } from '../../conformance/fakes.ts';

const vip = '10.0.0.200';
const nowWallMs = new FakeClock().wallNow();
const formerOwners = new Map([[vip, [{ id: 'b', releasedWallMs: nowWallMs }]]]);

/** The VIP has moved from b to a. */
function stateWith(localMembers: readonly string[] | null, more: object = {}): ClusterState {
  return {
    kubernetes: {},
    members: ['a', 'b'].map((id) => ({ id, formatVersion: FORMAT_VERSION })),
    services: {
      ...noServices,
      nodeIds: ['a', 'b'],
      allocations: new Map([[vip, { localMembers }]]),
      assignments: new Map([[vip, { owner: 'a', revoked: false }]]),
      formerOwners,
      ...more,
    },
  } as unknown as ClusterState;
}

/** The second of b's first report, and how often it has listed conntrack by then. */
async function reportOf(state: ClusterState, { hasHeld = true, openForMs = 0 } = {}) {
  const clock = new FakeClock();
  const closesAt = clock.now() + openForMs;
  const unused = new UnusedHandovers(clock, 'b');
  let lists = 0;
  const hasConnections = async (): Promise<boolean> => {
    lists++;
    return clock.now() < closesAt;
  };
  if (hasHeld) unused.noteHeld(vip);
  for (let second = 0; second < 600; second++) {
    if (unused.poll(state, { hasConnections }).includes(vip)) return { second, lists };
    await turn();
    clock.advance(1_000);
  }
  return { second: null, lists };
}

test('a former owner without a pod reports once its connections have ended', async () => {
  const state = stateWith(['a']);
  assert.deepEqual(await reportOf(state), { second: 4, lists: 1 });
  assert.deepEqual(await reportOf(state, { openForMs: 20_000 }), { second: 25, lists: 4 });
  assert.deepEqual(await reportOf(state, { openForMs: Infinity }), { second: null, lists: 14 });
});

test('with a pod, only a new agent looks, because the pod may be from before a reboot', async () => {
  const state = stateWith(['a', 'b']);
  assert.deepEqual(await reportOf(state), { second: null, lists: 0 });
  assert.deepEqual(await reportOf(state, { hasHeld: false }), { second: 4, lists: 1 });
});

test('a Cluster VIP, and one without a next owner, are left alone', async () => {
  for (const state of [stateWith(null), stateWith(['b'], { assignments: new Map() })])
    assert.deepEqual(await reportOf(state, { hasHeld: false }), { second: null, lists: 0 });
});

test('a spread VIP, and one with egress, are left alone', async () => {
  const reportWith = (more: object) => {
    const allocations = new Map([[vip, { localMembers: ['a'], ...more }]]);
    return reportOf(stateWith(null, { allocations }));
  };
  assert.deepEqual(await reportWith({}), { second: 4, lists: 1 });
  assert.deepEqual(await reportWith({ spread: {} }), { second: null, lists: 0 });
  assert.deepEqual(await reportWith({ egress: {} }), { second: null, lists: 0 });
});

test('a host in the middle of a ring stays in it', async () => {
  const owners = ['b', 'c'].map((id) => ({ id, releasedWallMs: nowWallMs }));
  const state = stateWith(['a'], { formerOwners: new Map([[vip, owners]]) });
  assert.deepEqual(await reportOf(state), { second: null, lists: 0 });
});

function ends(state: ClusterState, host: Partial<Host> | null): boolean {
  const hosts = new Map(host === null ? [] : [['b', host as Host]]);
  const timesIn = (it: ClusterState) => handoverTimes(it, hosts, () => host === null, nowWallMs);
  const after = withRenewals(formerOwners, timesIn(state).renewed);
  const services = { ...noServices, ...state.services, formerOwners: after };
  assert.deepEqual(timesIn({ ...state, services }), {}, 'it is proposed once');
  return recentOwners(services, vip, nowWallMs).length === 0;
}

test('the leader believes a report only if the service proxy uses conntrack', () => {
  const vips = { standingBy: [], connected: [], unused: [vip] };
  for (const usesConntrack of [true, false, undefined])
    assert.equal(ends(stateWith(['a']), { vips, usesConntrack }), usesConntrack === true);
});

test('a failed member keeps its handover only while it has a ready Node', () => {
  assert.equal(ends(stateWith(null), null), false);
  assert.equal(ends(stateWith(null, { notReadyIds: ['b'] }), {}), false, 'its agent runs');
  assert.equal(ends(stateWith(null, { nodeIds: [] }), null), false, 'no Node is known');
  assert.equal(ends(stateWith(null, { notReadyIds: ['b'] }), null), true);
  assert.equal(ends(stateWith(null, { nodeIds: ['a'] }), null), true);
});

test('a member has not failed while it restarts, or if it was stopped', () => {
  const ledger = new GrantLedger(0, 1_000);
  const request = { incarnation: 1, askedAt: 0, applied: 1 };
  ledger.note('hung', { ...request, refuses: [] }, 1, 0);
  ledger.note('stopped', { ...request, refuses: [allVips] }, 1, 0);
  ledger.suspect('leader', 0);
  const failedAt = (now: number) =>
    ['hung', 'stopped', 'unseen', 'leader'].filter((id) => ledger.hasFailed(id, now));
  assert.deepEqual([failedAt(10_000), failedAt(11_000)], [[], ['hung', 'leader']]);
  assert.notEqual(ledger.fingerprint(10_000), ledger.fingerprint(11_000));
});
