/** The thread that issues certificates for the agent. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { systemClock } from '../../../src/base/clock.ts';
import { createKey, requestKeyHash } from '../../../src/pki/issue.ts';
import { IssuerThread } from '../../../src/pki/issuer.ts';

test('the issuer thread returns results and errors, and restarts after a stop', async (t) => {
  const thread = new IssuerThread(systemClock());
  t.after(() => thread.stop());
  const interrupted = thread.call('requestKeyHash', '');
  thread.stop();
  await assert.rejects(interrupted, /the agent is stopping/);
  const [csr] = await Promise.all([
    thread.call('createRequest', { key: createKey(), name: 'n1' }),
    assert.rejects(thread.call('requestKeyHash', 'text'), { code: 'bad-request' }),
  ]);
  assert.equal(await thread.call('requestKeyHash', csr), await requestKeyHash(csr));
});
