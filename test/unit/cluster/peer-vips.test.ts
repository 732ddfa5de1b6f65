// What a status takes from the other members' replies about the VIPs.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { headline, statusText } from '../../../src/cli/status-text.ts';
import type {
  StatusDocument,
  UnansweredStatus,
  VipStatus,
} from '../../../src/cluster/status/document.ts';
import { withPeerVips } from '../../../src/cluster/status/peer-vips.ts';
import { healthy, wallNowMs } from '../cli/documents.ts';

const ago = (seconds: number): string => new Date(wallNowMs - seconds * 1_000).toISOString();

function statusOf(name: string, vip: Partial<VipStatus> = {}): StatusDocument {
  const vips = healthy.vips.map((each) => ({ ...each, heldHere: false, ...vip }));
  return { ...healthy, self: { ...healthy.self, name }, vips };
}

/** @param outages how many seconds ago each began, and for how many it lasted */
function record(outages: readonly [number, number][], startedAgo?: number): UnansweredStatus {
  const newest = outages.map(([at, s]) => ({ at: ago(at), forMs: s * 1_000, reason: 'silence' }));
  const ms = newest.reduce((sum, { forMs }) => sum + forMs, 0);
  const gap = startedAgo !== undefined && { incompleteBefore: ago(startedAgo) };
  return { dayMs: ms, weekMs: ms, monthMs: ms, since: ago(9_000), newest, ...gap };
}

function merged(own: UnansweredStatus, ...others: UnansweredStatus[]): StatusDocument {
  const replies = others.map((unanswered) => statusOf('n3', { unanswered }));
  return withPeerVips(statusOf('n2', { unanswered: own }), replies, wallNowMs);
}

test('a follower does not call a VIP served that the leader does not hold', () => {
  const leader = statusOf('n1', { holder: null, reason: 'this node is drained' });
  const status = withPeerVips(statusOf('n2'), [leader], wallNowMs);

  assert.match(headline(status, wallNowMs), /^DOWN: 10\.0\.0\.100 is NOT served$/);
  assert.match(status.warnings[0] ?? '', /^n1 is the leader but does not hold .*drained;/);
  const deposed = { ...leader, cluster: { ...leader.cluster, term: 0 } };
  assert.deepEqual(withPeerVips(statusOf('n2'), [deposed], wallNowMs), statusOf('n2'));
  const shared = statusOf('n2', { announce: 'bgp', ecmp: true });
  assert.deepEqual(withPeerVips(shared, [leader], wallNowMs), shared);
});

test('a VIP that every probe fails to reach is not called served', () => {
  const line = (observedBy: VipStatus['observedBy']): string =>
    headline({ ...statusOf('n2', { observedBy }), verdict: 'degraded' }, wallNowMs);

  assert.match(line({ n2: false, n3: null }), /is held by n1 but NOT reachable/);
  assert.match(line({ n2: false, n3: true }), /is served by n1/);
});

test('a rebooted member counts the part of an outage that it missed, once', () => {
  const others = record([[100, 34]]);
  const { unanswered } = merged(record([[67, 1]], 67), others, others).vips[0] ?? {};

  assert.deepEqual(unanswered, {
    ...others,
    newest: [{ at: ago(100), forMs: 34_000, reason: 'silence (recorded by n3)' }],
  });
});

for (const [what, own, other] of [
  ['it has recorded itself', record([[100, 34]], 50), record([[100.1, 34.1]])],
  ['began while its agent ran', record([], 200), record([[100, 34]])],
  ['ended before it joined', record([], 200), record([[20_000, 34]])],
  [
    'it may no longer list',
    record(
      [10, 20, 30, 40, 50].map((at) => [at, 1]),
      5,
    ),
    record([[100, 34]]),
  ],
] as const) {
  test(`a member does not add an outage that ${what}`, () => {
    assert.equal(merged(own, other).vips[0]?.unanswered?.monthMs, own.monthMs);
  });
}

test('if every agent has been restarted, status says what may be missing', () => {
  const status = merged(record([], 67), record([], 70));

  assert.equal(status.vips[0]?.unanswered?.incompleteBefore, ago(70));
  assert.match(statusText(status, wallNowMs), /^outages before .* may be missing/m);
});
