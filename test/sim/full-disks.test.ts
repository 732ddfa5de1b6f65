/** A leader whose Node is cordoned hands over when full disks make the quorum depend on it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VIP } from './kernel.ts';
import { Script } from './script.ts';

test('a cordoned leader hands over only if enough voters can write their votes', async () => {
  const voters = ['n1', 'n2', 'n3', 'n4', 'n5'];
  // With an even `nodes`, drains are not held, so the cordon alone moves nothing.
  const script = new Script(voters, { nodes: 4 });
  await script.run(3_000);
  const { leader, world } = script;
  leader.inProcess((it) => it.ask({ type: 'node-hint', id: leader.id, state: 'cordoned' }));
  await script.run(1_000);
  const followers = voters.filter((id) => id !== leader.id).map((id) => script.host(id));
  const fullMs = [2_000, 2_000, 5_000, 10_000, 10_000];
  for (const [at, host] of [leader, ...followers].entries())
    host.disk.fill(world.now + (fullMs[at] ?? 0));
  await script.run(4_900, () => assert.ok(leader.answers(VIP), `at ${world.now}`));
  await script.run(2_000);
  assert.ok(followers.some((host) => host.answers(VIP)));
});
