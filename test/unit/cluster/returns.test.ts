// Which VIPs are announced again when a member is heard (rule R17).
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Returns } from '../../../src/cluster/returns.ts';
import { type Assignment, noServices } from '../../../src/cluster/state/services.ts';
import { emptyState, type Member } from '../../../src/cluster/state/state.ts';
import { type Heartbeat, MAX_REFUSALS, type Message } from '../../../src/raft/message.ts';

/** n1 has just been elected, and has heard n2 at index 10. */
function stage() {
  const [assignments, revokedAt] = [new Map<string, Assignment>(), new Map<string, number>()];
  const members = ['n1', 'n2', 'n3', 'n4'].map(
    (id) => ({ id, joinsAs: id === 'n4' ? 'speaker' : 'voter' }) as Member,
  );
  const state = { ...emptyState, members, services: { ...noServices, assignments, revokedAt } };
  const view = { role: 'leader' as const, term: 2, selfId: 'n1', state, appliedIndex: 10, atMs: 0 };
  const own: string[] = [];
  const returns = new Returns({
    view: () => view,
    promiseMs: () => 230,
    onFormerLeader: () => own.push('control plane'),
    onNotice: ({ keep }) => own.push(...keep),
  });
  returns.heard({ from: 'n2' } as Message);
  const hear = (id: string, afterMs: number): string[] => {
    view.atMs += afterMs;
    returns.heard({ from: id } as Message);
    return own.splice(0);
  };
  const moveFromN2 = (address: string, owner: string): void => {
    revokedAt.set('n2', ++view.appliedIndex);
    assignments.set(address, { owner, index: ++view.appliedIndex, revoked: false });
  };
  const namedTo = (to: string): readonly string[] | undefined =>
    (returns.withNotice({ type: 'heartbeat', to } as Heartbeat) as Heartbeat).notice?.keep;
  return { hear, moveFromN2, namedTo };
}

test('only a voter that has missed the start of the term can have an older lease', () => {
  const { hear } = stage();
  const results = ['n2', 'n4', 'n3', 'n3'].map((id) => hear(id, 5_000));

  assert.deepEqual(results, [[], [], ['control plane'], []]);
});

test('each owner learns once of the VIPs that have moved during the silence', () => {
  const { hear, moveFromN2, namedTo } = stage();
  moveFromN2('planned', 'n1');
  assert.deepEqual(hear('n2', 57), []);

  moveFromN2('failed over', 'n1');
  for (let at = 0; at <= MAX_REFUSALS; at++) moveFromN2(`vip ${at}`, 'n4');
  assert.deepEqual(hear('n2', 5_000), ['failed over']);
  const counts = ['n3', 'n4', 'n4', 'n4'].map((id) => namedTo(id)?.length);
  assert.deepEqual(counts, [undefined, MAX_REFUSALS, 1, undefined]);
  assert.deepEqual(hear('n2', 5_000), []);
});
