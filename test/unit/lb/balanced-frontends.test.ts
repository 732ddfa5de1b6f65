/** The load balancer ends up with the newest frontends and addresses, however they interleave. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { FrontendDuty } from '../../../src/cluster/assign.ts';
import { BalancedFrontends } from '../../../src/lb/agent/balanced-frontends.ts';
import { HurriedClock } from '../base/hurried-clock.ts';

function dutiesOf(count: number): readonly FrontendDuty[] {
  const backends = [{ address: 'db.example.test', mode: 'masquerade' }];
  const duty = { backends, healthCheck: { type: 'tcp' }, relay: { problem: 'none' } };
  return Array.from({ length: count }, () => duty as never);
}

test('a large spec is prepared in slices, except for the first time', async () => {
  const clock = new HurriedClock();
  const told: string[] = [];
  let ip = '192.0.2.1';
  let isPlacing = false;
  const frontends = new BalancedFrontends({
    clock,
    lb: {
      set: (it) => told.push(`${it.frontends.length} ${it.frontends[0]?.backends[0]?.address}`),
    },
    members: () => [],
    ipOf: () => ip,
    otherIpsOf: () => [],
    placed: () => [],
    isPlacing: () => isPlacing,
  });
  frontends.set(dutiesOf(300), true);
  assert.deepEqual(told.splice(0), ['300 192.0.2.1']);

  frontends.set(dutiesOf(400), false);
  frontends.set(dutiesOf(500), false);
  ip = '192.0.2.2';
  frontends.check();
  frontends.check();
  assert.deepEqual(told, []);
  await clock.drain();
  assert.deepEqual(told.splice(0), ['500 192.0.2.1', '500 192.0.2.2']);

  frontends.check();
  frontends.set(dutiesOf(1), false);
  assert.deepEqual(told.splice(0), ['1 192.0.2.2']);
  assert.equal(await clock.drain(), 0);

  isPlacing = true;
  frontends.set(dutiesOf(2), false);
  assert.deepEqual(told, []);
  isPlacing = false;
  frontends.check();
  assert.deepEqual(told, ['2 192.0.2.2']);
});
