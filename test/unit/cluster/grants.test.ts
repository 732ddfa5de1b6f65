/** Grants at the edges that random runs hardly reach: extreme drift, and restarts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { defined } from '../../../src/base/assert.ts';
import { silentLogger } from '../../../src/base/log.ts';
import { prng } from '../../../src/base/prng.ts';
import { Grants, type GrantsDeps } from '../../../src/cluster/grants/grants.ts';
import { GrantLedger } from '../../../src/cluster/grants/ledger.ts';
import { emptyState } from '../../../src/cluster/state/state.ts';
import { clockDrift } from '../../../src/cluster/timing/timing.ts';
import type { Grant, GrantRequest } from '../../../src/raft/message.ts';
import { pool } from '../../sim/services.ts';

/** A follower's process, which has made its request at 0 on its clock. */
function follower(
  seed: number,
  controlsKernel = true,
): { request: GrantRequest; deadlineBy: (grant: Grant) => number } {
  const state = { ...emptyState, spec: { ...emptyState.spec, pools: [pool] } };
  const envelope = { from: 'a', to: 'b', term: 1, round: 1 };
  let request: GrantRequest | undefined;
  let deadline = 0;
  const grants = new Grants({
    clock: { now: () => 0, wallNow: () => 0, after: () => assert.fail('a follower sets no timer') },
    log: silentLogger,
    rng: prng(seed),
    node: {
      view: () => ({ state, role: 'follower', appliedIndex: 1 }),
    } as unknown as GrantsDeps['node'],
    holder: {
      assign: () => undefined,
      extend: (until) => {
        deadline = until;
      },
      refusals: () => [],
      controlsKernel: () => controlsKernel,
    },
    send: (message) => {
      if (message.type === 'heartbeat-reply') request = message.grantRequest;
    },
  });
  grants.update();
  grants.send({
    ...envelope,
    type: 'heartbeat-reply',
    eligibility: { eligible: true, reason: '' },
  });
  return {
    request: defined(request, 'the request'),
    deadlineBy: (grant) => {
      grants.received({ ...envelope, type: 'heartbeat', promiseMs: 230, commit: 1, grant });
      return deadline;
    },
  };
}

function issued(request: GrantRequest): { ledger: GrantLedger; grant: Grant } {
  const ledger = new GrantLedger(-5_000, 1_000);
  ledger.issue('a', request, 0, 0);
  return { ledger, grant: defined(ledger.latest('a'), 'the grant') };
}

test('the slowest clock ends a grant before the fastest leader reassigns', () => {
  const { request, deadlineBy } = follower(1);
  const { ledger, grant } = issued(request);
  const onLeaderClock = (deadlineBy(grant) / (1 - clockDrift)) * (1 + clockDrift);
  assert.ok(!ledger.hasExpired('a', onLeaderClock));
  assert.ok(ledger.hasExpired('a', onLeaderClock + 1));
});

test('an agent that cannot remove the VIPs of its predecessor reports nothing', () => {
  assert.throws(() => follower(1, false), /the request is missing/);
});

test('a restarted agent ignores a grant for the previous process', () => {
  assert.equal(follower(2).deadlineBy(issued(follower(1).request).grant), 0);
});
