/**
 * Which faults of an API server reset its connections: on `relay`, `nftables` and `proxy`, and
 * through `holdfast local`, with the capabilities of the systemd unit.
 */
import assert from 'node:assert/strict';
import { defined } from '../../../src/base/assert.ts';
import { statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { assertUnitRights, asUnit } from '../harness/as-unit.ts';
import { lasting, until } from '../harness/clock.ts';
import { members, waitForPaths, waitForStates } from '../harness/data-paths.ts';
import { Held } from '../harness/held.ts';
import { type Scene, scenarios } from '../harness/scene.ts';
import { changeSpec } from '../harness/spec.ts';
import { WorkerHost } from '../harness/worker-host.ts';

const dataPaths = ['relay', 'nftables', 'proxy'];
const BEYOND_GRACE_MS = 5_000;
/** What released versions stored as the default. */
const formerDefault = '/readyz?exclude=etcd&exclude=etcd-readiness';

const scenario = scenarios({
  hosts: 3,
  prepare: async (scene) => {
    const { lab, cluster } = scene;
    for (const host of lab.hosts) {
      await host.stopAgent();
      host.agentWrapper = asUnit([host.directory]);
      await host.startAgent();
    }
    await cluster.settled();
    await changeSpec(scene, (spec) => {
      spec.frontends = dataPaths.map((dataPath, at) => ({
        name: dataPath,
        vip: lab.vip,
        port: apiServerPort + at,
        dataPath,
        backends: { members: { port: apiServerPort } },
        healthCheck: { path: formerDefault },
      }));
    });
    await waitForPaths(scene, Object.fromEntries(dataPaths.map((each) => [each, each])));
    for (const host of lab.hosts) assertUnitRights(host);
    const member = lab.host('n1');
    const { token } = (await member.json(['token', 'create', '--local'])) as { token: string };
    const trust = ['--token', token, '--ca-hash', cluster.init.caHash];
    await lab.client.must(['local', 'join', member.address, ...trust]);
    await new WorkerHost(lab.client).start();
  },
});

/** Idle connections to each of `servers`, and to no other, on every path. */
function hold({ lab }: Scene, servers: readonly string[] = members): Promise<readonly Held[]> {
  const byVip = dataPaths.map((_, at) => ({ address: lab.vip, port: apiServerPort + at }));
  const targets = [...byVip, { address: '127.0.0.1', port: apiServerPort }];
  return Promise.all(
    targets.map((target) => {
      const spread = async (): Promise<Held | undefined> => {
        const held = await Held.open(lab.client, { ...target, count: 30 });
        if ((await held.report()).servers.toSorted().join() === servers.join()) return held;
        await held.stop();
        return undefined;
      };
      return until(spread, { what: `${target.address}:${target.port} to use ${servers.join()}` });
    }),
  );
}

async function assertIntact(all: readonly Held[]): Promise<void> {
  for (const held of all) {
    assert.deepEqual(await held.speak(), { answered: 30, ended: {}, silent: 0 });
    await held.stop();
  }
}

async function assertReset(all: readonly Held[], server: string): Promise<void> {
  for (const [at, held] of all.entries()) {
    const what = `connections to ${server} by ${dataPaths[at] ?? 'holdfast local'} to be reset`;
    await until(async () => !(await held.report()).servers.includes(server), { what });
    assert.deepEqual(Object.keys((await held.report()).ends), [`${server} ECONNRESET`], what);
    await held.stop();
  }
}

scenario('a hung etcd member: its server is reset, and the check is named', async (scene) => {
  const holder = await scene.holder();
  const broken = members.find((name) => name !== holder.name) ?? '';
  const held = await hold(scene);

  await scene.server(broken).setMode('etcd-hung');

  await assertReset(held, broken);
  await assertIntact(
    await hold(
      scene,
      members.filter((name) => name !== broken),
    ),
  );
  const { verdict, warnings } = await statusOf(holder);
  assert.equal(verdict, 'degraded');
  assert.match(warnings.join('\n'), new RegExp(`backend ${broken} of relay is down: .*etcd`));
  assert.match(await holder.must(['events']), /failing: etcd/);
});

scenario('a hung API server on the holder is reset', async (scene) => {
  const { name } = await scene.holder();
  const held = await hold(scene);

  await scene.server(name).setMode('hang');

  await assertReset(held, name);
});

scenario('a server that passes its check late is reset by its own host on relay', async (scene) => {
  const holder = await scene.holder();
  const slow = members.find((name) => name !== holder.name) ?? '';
  const [relayed, ...others] = await hold(scene);

  await scene.server(slow).setMode('slow');

  await assertReset([defined(relayed, 'the relayed connections')], slow);
  // The holder and the worker check that server over a link, which may be congested.
  await assertIntact(others);
});

scenario('an etcd outage, a broken majority and a shutdown reset nothing', async (scene) => {
  const held = await hold(scene);

  await Promise.all(scene.servers.map((server) => server.setMode('etcd-down')));
  await waitForStates(scene, { n1: 'degraded', n2: 'degraded', n3: 'degraded' });
  assert.equal((await statusOf(await scene.holder())).verdict, 'degraded');
  await scene.server('n1').setMode('ok');
  await waitForStates(scene, { n2: 'down', n3: 'down' });
  await Promise.all([scene.server('n2').setMode('stopping'), scene.server('n3').setMode('ok')]);
  await waitForStates(scene, { n2: 'down' });
  await lasting(BEYOND_GRACE_MS);
  await scene.server('n2').setMode('deaf');
  await lasting(BEYOND_GRACE_MS);

  await assertIntact(held);
});
