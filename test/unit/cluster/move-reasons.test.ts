/** The reason that a move's event gives. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { allVips, type Host } from '../../../src/cluster/grants/host.ts';
import { MoveReasons } from '../../../src/cluster/grants/move-reasons.ts';
import { type Allocation, noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { serviceChanges } from '../../../src/events/agent/services.ts';

const address = '10.1.0.1';
const host: Host = { stability: 'steady', refuses: new Set(), fault: null, unserved: new Set() };

function heldBy(owner: string, facts: Partial<Allocation> = {}): ClusterState {
  const vip = { address, pool: 'main', services: [], sharingKey: '', localMembers: null, ...facts };
  const assignments = new Map([[address, { owner, revoked: false, index: 1 }]]);
  return {
    ...emptyState,
    members: ['a', 'b'].map((id) => ({ id, name: id }) as Member),
    services: { ...noServices, allocations: new Map([[address, vip]]), assignments },
  };
}

test('a necessary move names what is wrong with the holder', () => {
  const cases: readonly (readonly [ClusterState, Partial<Host> | null, RegExp])[] = [
    [heldBy('a'), null, /^a is unreachable/],
    [heldBy('c'), null, /no longer a member/],
    [heldBy('a'), { isDrained: true }, /^a is drained/],
    [heldBy('a'), { refuses: new Set([allVips]) }, /^a is stopping/],
    [heldBy('a'), { refuses: new Set(['main']) }, /^a cannot hold it/],
    [heldBy('a', { localMembers: ['b'] }), {}, /^a has no ready endpoint/],
    [heldBy('a', { selectedMembers: ['b'] }), {}, /nodeSelectors/],
    [heldBy('a'), { fault: 'node-not-ready' }, /^a's Node is not ready/],
    [heldBy('a'), { isCordoned: true }, /^a is cordoned/],
  ];
  for (const [state, facts, expected] of cases) {
    const reasons = new MoveReasons();
    reasons.noteNeeded(state, [address], new Map(facts ? [['a', { ...host, ...facts }]] : []));
    assert.match(reasons.of(address) ?? '', expected);
  }
});

test('the event of a move has the latest reason, and that of a new VIP has none', () => {
  const reasons = new MoveReasons();
  const reasonsFrom = (before: ClusterState): unknown[] =>
    serviceChanges(before, heldBy('b'), (it) => reasons.of(it)).map(({ facts }) => facts.reason);
  const toB = new Map([[address, 'b']]);
  reasons.noteOptional(heldBy('a'), [address], toB);
  assert.deepEqual(reasonsFrom(heldBy('a')), ['automatic rebalancing']);
  reasons.noteOptional(heldBy('a', { nodeScores: [{ id: 'b', score: 1 }] }), [address], toB);
  assert.deepEqual(reasonsFrom(heldBy('a')), ['the pool prefers another Node']);
  assert.deepEqual(reasonsFrom(emptyState), [undefined]);
});
