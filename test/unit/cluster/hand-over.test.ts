/** Hand-overs at a bad moment: the successor stops too, or is silent. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { TestCluster } from './cluster.ts';

async function three(): Promise<TestCluster> {
  const cluster = new TestCluster();
  await cluster.grown();
  return cluster;
}

test('a successor that stops too hands nothing back to the leader that stops', async () => {
  const cluster = await three();
  await cluster.node('n2').stop();
  await cluster.clock.advance(1_000);
  const [former, next] = [cluster.node('n1'), cluster.node('n3')];

  const stopped = former.stop();
  // Whatever is said of its host meanwhile.
  former.setEligibility({ eligible: true, reason: 'eth0 is up' });
  await cluster.elected('n1');
  await cluster.settled(Promise.all([stopped, next.stop()]));

  const called = cluster.sent.filter(({ type }) => type === 'timeout-now').map(({ to }) => to);
  assert.deepEqual([...new Set(called)], ['n3']);
});
