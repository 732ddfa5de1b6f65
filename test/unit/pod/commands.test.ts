/** Commands as they behave in a pod. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { agentHints } from '../../../src/base/agent-hints.ts';
import { OperatingError } from '../../../src/base/errors.ts';
import type { StatusDocument } from '../../../src/cluster/status/document.ts';
import { command } from '../cli/world.ts';

test('an error recommends kubectl in a pod, and journalctl elsewhere', async () => {
  const error = new OperatingError({
    code: 'timeout',
    message: 'no answer',
    ...agentHints.readLog,
  });
  const agent = { listTokens: () => Promise.reject(error) };
  const variables = { HOLDFAST_WATCHDOG_FILE: '/dev/shm/holdfast-alive' };
  assert.match((await command(['token', 'list'], { agent, variables })).err, /`kubectl logs POD`/);
  assert.match((await command(['token', 'list'], { agent })).err, /journalctl/);
});

test('pre-stop asks until it gets its turn, also through an election', async () => {
  let requests = 0;
  const agent = {
    status: async () => ({ self: { name: 'w1' } }) as StatusDocument,
    async requestStopTurn() {
      if (++requests === 1) throw new OperatingError({ code: 'not-leader', message: 'no leader' });
      return { ok: requests === 3, reason: '' };
    },
  };
  const { code, asked } = await command(['pre-stop'], { agent });
  assert.deepEqual([code, requests, asked.at(-1)], [0, 3, ['requestStopTurn', { name: 'w1' }]]);
});
