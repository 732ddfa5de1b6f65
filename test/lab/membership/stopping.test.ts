/** Turns to stop, `maintain` and a change of the VIP, as their clients see them. */
import assert from 'node:assert/strict';
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { until } from '../harness/clock.ts';
import type { Host } from '../harness/host.ts';
import { type Scene, scenarios } from '../harness/scene.ts';

const scenario = scenarios({});
const reserve = ['member', 'can-stop', '--reserve'];

async function roles(scene: Scene): Promise<readonly [holder: Host, Host, Host]> {
  const holder = await scene.holder();
  return [holder, ...(scene.lab.hosts.filter((host) => host !== holder) as [Host, Host])];
}

/** Waits until `status` matches on every running member. */
async function allSay({ lab }: Scene, pattern: RegExp): Promise<void> {
  let seen = '';
  for (const host of lab.hosts.filter(({ agentRuns }) => agentRuns)) {
    const matches = async (): Promise<boolean> => {
      seen = (await host.cli(['status'])).stdout;
      return pattern.test(seen);
    };
    await until(matches, { everyMs: 500, what: `${pattern} on ${host.name}`, saw: () => seen });
  }
}

scenario('a turn outlasts the leader and ends with the restart', async (scene) => {
  const [holder, second, third] = await roles(scene);
  await holder.must(reserve);
  await holder.must(['transfer', second.name]);
  const refused = await third.cli([...reserve, '--timeout', '1s']);
  assert.equal(refused.code, 1);
  assert.match(refused.stdout, new RegExp(`^no: .*${holder.name} is about to stop`));
  await allSay(scene, /^HEALTHY.*survives no further failure/);

  await holder.stopAgent();
  await holder.startAgent();
  await allSay(scene, /^HEALTHY.*survives 1 more failure/);
  // A question reserves nothing.
  for (const host of [third, holder]) await host.must(['member', 'can-stop']);
});

scenario('all members restart at once, each in its turn', async (scene) => {
  const traffic = await scene.traffic({ everyMs: 20, streams: 6 });
  let down = 0;
  await Promise.all(
    scene.lab.hosts.map(async (host) => {
      await host.must(reserve);
      assert.equal(++down, 1);
      await host.stopAgent();
      down--;
      await host.startAgent();
    }),
  );
  const { failures, streamEnds } = await traffic.stop();
  assert.deepEqual(
    failures.filter(({ reason }) => reason !== 'lost'),
    [],
  );
  assert.deepEqual(streamEnds, []);
});

scenario('maintain waits for an API server that stops as the command ends', async (scene) => {
  const [holder, host] = await roles(scene);
  const traffic = await scene.traffic({ everyMs: 20 });
  const begun = join(host.directory, 'begun');
  const done = join(host.directory, 'done');
  const work = `touch ${begun}; until test -e ${done}; do sleep 0.01; done`;
  const flags = ['--data-dir', host.dataDir, '--wait', '1s'];
  const argv = [host.program, 'maintain', host.name, ...flags, '--', 'sh', '-c', work];
  const maintain = host.spawn(argv, { log: 'maintain' });
  await until(() => existsSync(begun), { what: 'the command', saw: () => maintain.log() });
  const { stdout } = await holder.cli(['member', 'can-stop']);
  assert.match(stdout, new RegExp(`^no: .*${host.name} is in maintenance`));

  await scene.server(host.name).setMode('refuse');
  writeFileSync(done, '');
  await until(() => /is down: |back in service/.test(maintain.log()), { what: 'a verdict' });
  assert.doesNotMatch(maintain.log(), /back in service/);
  await scene.server(host.name).setMode('ok');
  await maintain.ended;
  assert.match(maintain.log(), /back in service/);
  await allSay(scene, /^HEALTHY.*survives 1 more failure/);
  assert.deepEqual((await traffic.stop()).failures, []);
});

scenario('without a quorum, status proposes nothing that needs one', async (scene) => {
  const [holder, ...others] = await roles(scene);
  for (const host of others) await host.stopAgent();
  await allSay(scene, /^DOWN.*is not reachable/s);
  assert.doesNotMatch((await holder.cli(['status'])).stdout, /member remove/);
  for (const host of others) await host.startAgent();
});

scenario(
  'a VIP without a frontend is reported, and the printed command serves it',
  async (scene) => {
    const [holder] = await roles(scene);
    const { vip } = scene.lab;
    const address = '10.77.0.101';
    const add = async (added: string): Promise<string[]> => {
      const { stderr } = await holder.cli(['vip', 'add', added]);
      return (/holdfast (frontend add .*)/.exec(stderr)?.[1] ?? assert.fail(stderr)).split(' ');
    };
    const printed = await add(address);
    await allSay(scene, /^HEALTHY.*no frontend serves 10.77.0.101/s);
    await holder.must(['vip', 'remove', vip, '--yes']);
    await scene.server(holder.name).setMode('refuse');
    assert.equal((await scene.lab.client.fetch(`https://${address}:6443/`)).error, 'ECONNREFUSED');
    await allSay(scene, /^DEGRADED.*no frontend serves 10.77.0.101/s);

    await holder.must(printed);
    await (await scene.traffic({ address })).stop();
    await scene.server(holder.name).setMode('ok');
    await allSay(scene, /^HEALTHY(?!.*no frontend)/s);
    await holder.must(await add(vip));
    await holder.must(['vip', 'remove', address, '--yes']);
  },
);

scenario('a member that was reset is not taken for a filter of the network', async (scene) => {
  const [holder, host] = await roles(scene);
  await allSay(scene, /relay/);
  await host.stopAgent();
  await host.must(['reset', '--yes']);
  await allSay(scene, /relay not used: the agent on \S+ does not answer/);
  assert.doesNotMatch((await holder.cli(['status'])).stdout, /spoofing/);
  await (await scene.traffic()).stop();
  await scene.cluster.join(host, holder, ['--replace', host.name]);
});
