/** For how long a new agent says UNKNOWN, and not DOWN, while it has no leader. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { Components } from '../../../src/agent/wiring/components.ts';
import { wireSources } from '../../../src/agent/wiring/status.ts';

test('a slow startup does not use up the time to reach the peers', (t) => {
  const dataDir = mkdtempSync(join(tmpdir(), 'holdfast-starting-'));
  t.after(() => rmSync(dataDir, { recursive: true }));
  let now = 0;
  const deps = { clock: { now: () => now }, paths: { dataDir }, config: { node: { name: 'n1' } } };
  const components = { deps, guards: {}, member: {}, startedAt: null } as unknown as Components;
  const { isStarting } = wireSources(components);

  now = 10_000;
  assert.equal(isStarting?.(), true);
  components.startedAt = now;
  now += 3_999;
  assert.equal(isStarting?.(), true);
  now += 1;
  assert.equal(isStarting?.(), false);
});
