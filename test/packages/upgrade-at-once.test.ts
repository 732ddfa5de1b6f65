/** All hosts install a package at the same time, as with Ansible or unattended upgrades. */

import assert from 'node:assert/strict';
import { after, before, type TestContext, test } from 'node:test';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import type { Booted } from '../lab/harness/booted.ts';
import { patienceMs, until } from '../lab/harness/clock.ts';
import type { InitResult } from '../lab/harness/cluster.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { latestRelease } from '../lab/harness/released-build.ts';
import { clientGap, Traffic } from '../lab/harness/traffic.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';
import { packagesOf } from './released.ts';

const STREAMS = 12;

let lab: Lab;
let hosts: readonly Booted[];
let observer: Observer;

before(async () => {
  lab = await createLab({ hosts: 3 });
  hosts = await bootAll(lab);
  await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab);
  await Promise.all(hosts.map((host) => host.sh(`dpkg -i ${packagesOf(latestRelease)}/*.deb`)));
  const [first, ...others] = hosts as [Booted, ...Booted[]];
  const init = (await first.json(['holdfast', 'init', '--vip', lab.vip, '--now'])) as InitResult;
  const flags = `--token ${init.token} --ca-hash ${init.caHash} --now`;
  for (const host of others) await host.sh(`holdfast join ${lab.hosts[0]?.address}:7443 ${flags}`);
});
after(() => lab?.close());

/** From when the agent last began to stop until it was ready again, on the clock that all share. */
async function lastDowntime(host: Booted): Promise<{ from: number; to: number }> {
  const read = async (name: string): Promise<number> =>
    Number(await host.sh(`systemctl show holdfast --value -p ${name}TimestampMonotonic`));
  return { from: await read('ActiveExit'), to: await read('ActiveEnter') };
}

/** Installs the package in `directory` on all hosts, under client traffic. */
async function installOnAll(directory: string, context: TestContext): Promise<void> {
  await holderAmong(hosts, 3);
  const isRelayed = async (): Promise<boolean> =>
    (await Promise.all(hosts.map(statusOn))).every((it) => it.frontends[0]?.dataPath === 'relay');
  await until(isRelayed, { everyMs: 500, what: 'the relay' });
  const target = { address: lab.vip, port: apiServerPort, everyMs: 20, streams: STREAMS };
  const traffic = await Traffic.start(lab.client, target);
  await until(async () => (await traffic.report()).openStreams === STREAMS, { what: 'streams' });

  const install = ['sh', '-c', `dpkg -i ${directory}/holdfast_*.deb 2>&1`];
  const outputs = await Promise.all(
    hosts.map((host) => host.must(install, { timeoutMs: 3 * patienceMs })),
  );
  await holderAmong(hosts, 3);
  const report = await traffic.stop();

  for (const host of hosts) {
    const running = await host.sh(
      'readlink /proc/$(systemctl show holdfast --value -p MainPID)/exe',
    );
    assert.equal(
      running,
      await host.sh('readlink -f /usr/lib/holdfast/current/bin/node'),
      outputs.join('\n'),
    );
  }
  const downtimes = (await Promise.all(hosts.map(lastDowntime))).sort((a, b) => a.from - b.from);
  assert.ok(
    downtimes.every(({ from }, at) => from > (downtimes[at - 1]?.to ?? 0)),
    'one at a time',
  );
  // A SYN that meets the handover is retransmitted.
  assert.deepEqual(
    report.failures.filter(({ reason }) => reason !== 'lost'),
    [],
  );
  assert.deepEqual(report.streamEnds, []);
  assertNeverTwo(await observer.report(lab.vip));
  context.diagnostic(
    `${report.successes.length} connections, ${report.failures.length} with a second SYN`,
  );
  context.diagnostic(`longest gap: ${Math.round(clientGap(report).lengthMs)} ms`);
}

test(`from ${latestRelease.version}, the hosts restart in turn and no client fails`, (t) =>
  installOnAll(packages, t));
test('from this version, too', (t) => installOnAll(packages, t));
test(`back to ${latestRelease.version}, too`, async (t) => {
  await installOnAll(packagesOf(latestRelease), t);
  for (const { self } of await Promise.all(hosts.map(statusOn)))
    assert.equal(self.version, latestRelease.version);
});
