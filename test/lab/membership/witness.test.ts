/** Two hosts and a witness: one of the hosts may fail, and a preferred one comes back with care. */
import assert from 'node:assert/strict';
import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import { lasting, until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';

const scenario = scenarios({ members: 1 });

/** Configures a preempt delay of one second. */
function hurry(host: Host): void {
  appendFileSync(join(host.dataDir, 'agent.yaml'), 'preemptDelaySeconds: 1\n');
}

/** Hosts that were seen to hold the VIP, in order, the former holder first. */
async function holdersSeen({ lab, observer }: Scene): Promise<readonly string[]> {
  return (await observer.report(lab.vip)).tenures.map(({ host }) => host);
}

scenario('two voters are worse than one, and the advice to join a witness works', async (scene) => {
  const { lab, cluster } = scene;
  const [first, second, third] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  hurry(first);
  await first.stopAgent();
  await first.startAgent();
  await second.must(cluster.joinArgs(second));
  hurry(second);
  await second.startAgent();
  cluster.count(second);
  const alone = await cluster.settled();
  assert.match(alone.warnings.join('\n'), /n2 will vote once .*`holdfast join --role witness`/);

  await cluster.join(third, first, ['--role', 'witness']);
  const whole = await cluster.settled();

  const roles = whole.members.map(({ name, role }) => [name, role]);
  assert.deepEqual(roles, [
    ['n1', 'voter'],
    ['n2', 'voter'],
    ['n3', 'witness'],
  ]);
  // A promoted voter counts once its acks say that it could take over.
  await until(async () => (await cluster.settled()).cluster.failuresLeft === 1, {
    what: 'a failure to be tolerated',
  });
  let warnings: readonly string[] = [];
  await until(
    async () => {
      ({ warnings } = await cluster.settled());
      return warnings.length === 0;
    },
    { what: 'the end of all warnings', saw: () => warnings },
  );
  const refused = await first.cli(['transfer', 'n3']);
  assert.equal(refused.code, 1, refused.stdout);
  assert.match(refused.stderr, /n3|witness/);
});

scenario('when the holder dies the other host holds the VIP, never the witness', async (scene) => {
  const { lab, observer, cluster } = scene;
  const holder = await scene.holder();
  const heir = holder.name === 'n1' ? 'n2' : 'n1';

  await holder.killAgent();
  await observer.waitForHolder(lab.vip, (host) => host !== holder.name);

  let warnings: readonly string[] = [];
  await until(
    async () => {
      ({ warnings } = await cluster.status(lab.host(heir)));
      return warnings.some((each) => each.includes('the next failure of a voter stops the VIP'));
    },
    { what: `${heir} to warn`, saw: () => warnings },
  );
  await holder.startAgent();
  await cluster.settled();
  assert.deepEqual([...new Set(await holdersSeen(scene))].toSorted(), ['n1', 'n2']);
});

scenario('a host that has the turn to stop takes over, and keeps its turn', async (scene) => {
  const { lab, observer } = scene;
  const holder = await scene.holder();
  const heir = lab.host(holder.name === 'n1' ? 'n2' : 'n1');
  await heir.must(['member', 'can-stop', '--reserve']);
  // The witness wins the election, because the heir misses an entry.
  await lab.switch.cut(heir.name);
  await holder.must(['token', 'create']);
  await holder.killAgent();
  await lab.switch.heal();
  await observer.waitForHolder(lab.vip, (host) => host === heir.name);

  const { stdout } = await heir.cli(['member', 'can-stop', 'n3']);
  assert.match(stdout, new RegExp(`${heir.name} is about to stop`));
  await holder.startAgent();
  await heir.stopAgent();
  await heir.startAgent();
});

scenario('a preferred host that restarts in a loop takes the VIP back once', async (scene) => {
  const { lab, observer, cluster } = scene;
  const [preferred, other] = [lab.host('n1'), lab.host('n2')];
  await other.must(['member', 'set', 'n1', '--priority', '5']);
  await observer.waitForHolder(lab.vip, (host) => host === 'n1');
  await observer.forget();

  await preferred.killAgent();
  await observer.waitForHolder(lab.vip, (host) => host === 'n2');
  await preferred.startAgent();
  await observer.waitForHolder(lab.vip, (host) => host === 'n1');
  for (let life = 0; life < 2; life++) {
    await preferred.killAgent();
    await observer.waitForHolder(lab.vip, (host) => host === 'n2');
    await preferred.startAgent();
    // Longer than the plain hold-down, shorter than what it has grown to.
    await lasting(2_500);
  }
  assert.deepEqual(await holdersSeen(scene), ['n1', 'n2', 'n1', 'n2']);

  await observer.waitForHolder(lab.vip, (host) => host === 'n1');
  await cluster.settled();
});
