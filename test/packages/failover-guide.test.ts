/** The guide "Test a failover" verbatim, on Debian hosts with the package. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import type { Booted } from '../lab/harness/booted.ts';
import { until } from '../lab/harness/clock.ts';
import type { InitResult } from '../lab/harness/cluster.ts';
import { createLab } from '../lab/harness/lab.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { Traffic } from '../lab/harness/traffic.ts';
import { bootAll, packages, statusOn } from './debian.ts';
import { promptLines, Typist, withLabAddresses } from './typed.ts';

const STREAMS = 9;

test('every step moves the VIP, and watches outlast all but the cable', async (context) => {
  await using lab = await createLab({ hosts: 3 });
  const hosts = await bootAll(lab);
  await ApiServer.startAll(lab.hosts);
  const observer = await Observer.start(lab);
  await Promise.all(hosts.map((host) => host.sh(`dpkg -i ${packages}/holdfast_*.deb`)));
  const [first, ...others] = hosts as [Booted, ...Booted[]];
  const init = ['holdfast', 'init', '--vip', lab.vip, '--name', 'node1', '--now'];
  const { token, caHash } = (await first.json(init)) as InitResult;
  const join = `holdfast join ${lab.hosts[0]?.address}:7443 --token ${token} --ca-hash ${caHash}`;
  for (const [at, host] of others.entries()) await host.sh(`${join} --name node${at + 2} --now`);

  const isHealthy = async (): Promise<boolean> =>
    (await Promise.all(hosts.map(statusOn))).every(
      ({ verdict, cluster, frontends }) =>
        verdict === 'healthy' && cluster.failuresLeft === 1 && frontends[0]?.dataPath === 'relay',
    );
  const healthy = (): Promise<boolean> => until(isHealthy, { everyMs: 500, what: 'HEALTHY' });
  await healthy();
  const target = { address: lab.vip, port: apiServerPort, everyMs: 0, streams: STREAMS };
  const watches = await Traffic.start(lab.client, target);
  await until(async () => (await watches.report()).openStreams === STREAMS, { what: 'watches' });

  const lines = promptLines('docs/guides/test-failover.md');
  const loop = lines.find(({ host }) => host === 'worker1') ?? assert.fail('no client');
  const client = lab.client.spawn(['sh', '-c', withLabAddresses(loop.line)], { log: 'curl' });
  const typist = new Typist(hosts, '/root');
  const moved = (): Promise<string> => observer.waitForHolder(lab.vip, (name) => name !== 'n1');
  for (const typed of lines.filter((each) => each !== loop)) {
    const before = client.log().length;
    if (typed.line.includes('events')) {
      assert.deepEqual((await watches.stop()).streamEnds, []);
      await lab.switch.unplug('n1');
      await moved();
      const isDown = async (): Promise<boolean> =>
        (await statusOn(hosts[1] as Booted)).frontends[0]?.backends.some(
          (it) => it.state === 'down',
        ) === true;
      await until(isDown, { everyMs: 500, what: 'its API server to count as down' });
      await lab.switch.heal();
      await healthy();
    }
    const output = await typist.type(typed);
    if (/restart|systemctl/.test(typed.line)) await moved();
    if (typed.line.includes('events')) assert.match(output, /from node1 to node\d/);
    await healthy();
    const failures = client.log().slice(before).split('\n').length - 1;
    context.diagnostic(`${failures} failed: ${typed.line}`);
  }
  assert.match(client.log(), /^(?:[\d:]+ failed\n)*$/);
  assertNeverTwo(await observer.report(lab.vip));
});
