/** Turns to stop across a change of the leader, in the in-memory cluster. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RESTARTS_WITHIN_MS, StopTurns } from '../../../src/cluster/grants/stop-turns.ts';
import type { ControlPorts } from '../../../src/cluster/handlers/ports.ts';
import { canStop, checkVoter, requestStopTurn } from '../../../src/cluster/handlers/stopping.ts';
import type { Verdict } from '../../../src/cluster/operations.ts';
import { TestCluster } from './cluster.ts';

/** @param beforeTurn runs while the news of a turn is on its way to the voter */
function portsOf(
  cluster: TestCluster,
  id: string,
  beforeTurn?: () => Promise<unknown>,
): ControlPorts {
  const ports: Partial<ControlPorts> = {
    node: cluster.node(id),
    clock: cluster.clock,
    peer: null,
    stopTurns: new StopTurns(),
    voter: (other) => ({
      async checkVoter({ hasTurn }) {
        if (hasTurn) await beforeTurn?.();
        return checkVoter(portsOf(cluster, other), hasTurn);
      },
    }),
  };
  return ports as ControlPorts;
}

/** n1 is the leader, and the others are n2, n3 and so on. */
async function clusterWith(...roles: readonly ('voter' | 'witness')[]): Promise<TestCluster> {
  const cluster = new TestCluster();
  cluster.node('n1').start();
  for (const [at, role] of roles.entries()) {
    const { node } = await cluster.join(`n${at + 2}`, role);
    node.setEligibility({ eligible: role === 'voter', reason: role });
  }
  await cluster.clock.advance(5_000);
  return cluster;
}

async function request(cluster: TestCluster, name: string): Promise<Verdict> {
  const leader = await cluster.elected();
  return cluster.settled(requestStopTurn(portsOf(cluster, leader.id), name));
}

test('a turn is refused if the leader changes before the voter knows of it', async () => {
  const cluster = await clusterWith('voter', 'voter');
  const ports = portsOf(cluster, 'n1', () => cluster.node('n1').transfer('n2'));
  const verdict = await cluster.settled(requestStopTurn(ports, 'n3'));
  assert.deepEqual(verdict, { ok: false, reason: 'the leader has changed' });
});

test('a new leader waits for a member that it has never heard, but only for a restart', async () => {
  const cluster = await clusterWith('voter', 'voter', 'voter', 'voter');
  await cluster.clock.advance(RESTARTS_WITHIN_MS);
  cluster.kill('n1');
  await cluster.clock.advance(5_000);
  assert.deepEqual(await request(cluster, 'n2'), { ok: false, reason: 'the voter n1 is down' });
  await cluster.clock.advance(RESTARTS_WITHIN_MS);
  assert.equal((await request(cluster, 'n2')).ok, true);
});

test('the silence of a new member counts from its join, however old the leader is', async (t) => {
  const cluster = await clusterWith();
  await cluster.join('holder', 'speaker');
  await cluster.clock.advance(RESTARTS_WITHIN_MS);
  await cluster.join('new', 'voter');
  cluster.kill('new');
  const refusal = t.mock.method(StopTurns.prototype, 'refusal');
  const isLost = async (): Promise<boolean | undefined> => {
    await request(cluster, 'holder');
    return refusal.mock.calls.at(-1)?.arguments[1].isLost('new');
  };
  assert.equal(await isLost(), false);
  await cluster.clock.advance(RESTARTS_WITHIN_MS - 5_000);
  assert.equal(await isLost(), false);
  await cluster.clock.advance(6_000);
  assert.equal(await isLost(), true);
});

test('a voter with the turn takes over as a last resort, and keeps its turn', async () => {
  const cluster = await clusterWith('voter', 'witness');
  assert.equal((await request(cluster, 'n2')).ok, true);
  // With the longer log, the witness wins the election.
  cluster.cut('n1', 'n2');
  await cluster.join('w1', 'speaker');
  cluster.kill('n1');
  await cluster.clock.until('n2 to lead', () => cluster.leader()?.id === 'n2');
  cluster.heal();
  cluster.restart('n1');
  await cluster.clock.advance(3_000);
  const { reason } = await cluster.settled(canStop(portsOf(cluster, 'n2'), 'n3'));
  assert.equal(reason, 'without n3 there would be no quorum: n2 is about to stop');
});

test('a drained leader prefers a successor without the turn', async () => {
  const cluster = await clusterWith('voter', 'voter');
  assert.equal((await request(cluster, 'n2')).ok, true);
  await cluster.propose({
    type: 'set-member',
    id: 'n1',
    priority: null,
    address: null,
    draining: true,
  });
  await cluster.clock.advance(1_000);
  cluster.node('n1').setEligibility({ eligible: false, reason: 'it is drained' });
  assert.equal((await cluster.elected('n1')).id, 'n3');
});
