/** Which voters count, and what survives if one stops or leaves. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { catalog, type FindingCode } from '../../../src/cluster/findings/catalog.ts';
import { findingOf } from '../../../src/cluster/findings/finding.ts';
import { withoutQuorum } from '../../../src/cluster/findings/without-quorum.ts';
import {
  stopVerdict,
  survivalOfRemoval,
  toleratedFailures,
  type Voter,
  type VoterReport,
  votersOf,
  presumedWell as well,
} from '../../../src/cluster/membership/survival.ts';
import { OwnTurn, RESERVED_MS } from '../../../src/cluster/node/own-turn.ts';
import { aboutToStop, diskUnwritable } from '../../../src/cluster/reasons.ts';
import { emptyState, type Member } from '../../../src/cluster/state/state.ts';

const readOnly = { eligible: false, ...diskUnwritable('its file system is read-only') };
const excused = { eligible: false, ...aboutToStop };
const noLink = { eligible: false, reason: 'eth0 has no carrier' };

/** n0 is the leader. */
function voters(...reports: readonly VoterReport[]): Voter[] {
  const members = reports.map(
    (_, at) => ({ id: `n${at}`, name: `n${at}`, role: 'voter', draining: false }) as Member,
  );
  return votersOf({ ...emptyState, members }, (id) => reports[Number(id.slice(1))] ?? null);
}

const rows: readonly (readonly [string, readonly VoterReport[], string, number])[] = [
  ['all are well', [well, well, well], 'n0 n1 n2', 1],
  ['one is down', [well, well, null], 'n2', 0],
  ['a follower cannot write', [well, well, readOnly], 'n2', 0],
  ['the leader cannot write', [readOnly, well, well], 'n0', 0],
  ['one has the turn', [well, excused, well], 'n1', 0],
  [
    'an agent is stopping',
    [well, { eligible: false, code: 'stopping', reason: 'the agent is stopping' }, well],
    'n1',
    0,
  ],
  ['only the leader can hold the VIP', [well, noLink, noLink], 'n1 n2', 0],
  ['one of five is down', [well, well, well, well, null], 'n0 n1 n2 n3 n4', 1],
  [
    'the leader of five has the turn, and one successor',
    [excused, well, noLink, noLink, noLink],
    'n0 n2 n3 n4',
    0,
  ],
];

for (const [state, reports, spared, failures] of rows) {
  test(`${state}: ${spared} can stop`, () => {
    const all = voters(...reports);
    const names = all.filter((voter) => stopVerdict(all, voter, 'n0').ok).map(({ name }) => name);
    assert.equal(names.join(' '), spared);
    assert.equal(toleratedFailures(all, true), failures);
  });
}

test('a removal shrinks the quorum, and that of a failed voter waits for no other', () => {
  const isSafe = (id: string, ...reports: readonly VoterReport[]): boolean =>
    survivalOfRemoval(voters(...reports), id).spareVotes >= 0;
  assert.equal(isSafe('n1', well, well), true);
  assert.equal(isSafe('n1', well, well, null), false);
  assert.equal(isSafe('n1', well, well, excused), false);
  assert.equal(isSafe('n1', well, null, excused), true);
  assert.equal(isSafe('n1', well, null, readOnly), false);
});

test('a turn that is not used ends by itself', () => {
  const turn = new OwnTurn();
  turn.begin(0);
  assert.deepEqual([turn.expires(RESERVED_MS - 1), turn.isActive], [false, true]);
  assert.deepEqual([turn.expires(RESERVED_MS), turn.isActive], [true, false]);
});

test('without a quorum, no remedy rests on a change to the cluster', () => {
  const change =
    /`holdfast (?:join|transfer|token|member remove|\w+ (?:add|connect|release|rotate-ca))/;
  for (const code of Object.keys(catalog) as FindingCode[]) {
    for (const isChartPod of [false, true]) {
      const { remedy } = withoutQuorum(
        findingOf({ code, message: '' }, { name: 'n1', isChartPod }),
      );
      if (change.test(remedy)) assert.match(remedy, /^once the quorum is back/, code);
    }
  }
});
