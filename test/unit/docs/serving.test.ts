/** The table of states in ARCHITECTURE.md is the one that the code uses. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { reasons, type ServingState, treatment } from '../../../src/cluster/state/serving.ts';

type Column = Parameters<typeof treatment>[1];

test('ARCHITECTURE.md shows the treatment of every state', () => {
  const page = readFileSync(new URL('../../../ARCHITECTURE.md', import.meta.url), 'utf8');
  const table = page.split('\n\n').find((it) => it.startsWith('| State | Evidence |')) ?? '';
  const [header = [], _rule, ...rows] = table.split('\n').map((line) =>
    line
      .split('|')
      .slice(1, -1)
      .map((cell) => cell.trim() || '-'),
  );
  const columns = header.slice(2) as Column[];
  const shown = rows.flatMap(([names = '', _evidence, ...answers]) =>
    names.split(', ').map((name) => [name.replaceAll('`', ''), answers]),
  );
  const used = (Object.keys(reasons) as ServingState[])
    .filter((state) => state !== 'serves')
    .map((state) => [state, columns.map((column) => treatment([state], column))]);
  assert.deepEqual(Object.fromEntries(shown), Object.fromEntries(used));
});
