/** A speaker that joins again as a voter keeps what the cluster knows about its host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { apply } from '../../../src/cluster/state/apply.ts';
import { noServices } from '../../../src/cluster/state/services.ts';
import { type ClusterState, emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { hostIdOf, withHostFacts } from '../../../src/cluster/state/succession.ts';

function stateWith(id: string): ClusterState {
  const vip = { address: '10.0.0.200', pool: 'default', services: [], sharingKey: '' };
  const local = { ...vip, address: '10.0.0.201', localMembers: [id, 'm'].sort() };
  const allocations = [{ ...vip, localMembers: null }, local];
  return {
    ...emptyState,
    services: {
      ...noServices,
      allocations: new Map(allocations.map((it) => [it.address, it])),
      nodeIds: [id, 'm', 'n'].sort(),
      excludedIds: [id],
    },
  };
}

test('the successor is a Node with the same endpoints and labels', () => {
  assert.deepEqual(withHostFacts(stateWith('a'), 'a', 'z'), stateWith('z'));
  assert.deepEqual(withHostFacts(stateWith('a'), 'other', 'z'), stateWith('a'));
});

test('a change that the controller computed before the promotion names the successor', () => {
  const state = { ...stateWith('z'), members: [{ id: 'z', hostId: 'a' } as Member] };
  const put = [...(stateWith('a').services?.allocations.values() ?? [])];
  const command = { type: 'set-allocations', put, remove: [], excludedIds: null } as const;
  assert.deepEqual(
    apply(state, command, 5).state.services?.allocations,
    state.services?.allocations,
  );
});

test("a host is identified by its first member's ID", () => {
  assert.deepEqual([hostIdOf({ id: 'a' }), hostIdOf({ id: 'z', hostId: 'a' })], ['a', 'a']);
});
