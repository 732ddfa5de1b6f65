/**
 * From the latest release's package to today's, host by host, with the data that it had written:
 * the address stays, and nothing is lost. An older cluster must first upgrade to that release.
 */

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { release } from '../../packaging/release.ts';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import type { Booted } from '../lab/harness/booted.ts';
import type { InitResult } from '../lab/harness/cluster.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { latestRelease, tooOldRelease } from '../lab/harness/released-build.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';
import { packagesOf } from './released.ts';

let lab: Lab;
let hosts: readonly Booted[];
let observer: Observer;

before(async () => {
  lab = await createLab({ hosts: 3 });
  hosts = await bootAll(lab);
  await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab);
  await Promise.all(hosts.map((host) => host.sh(`dpkg -i ${packagesOf(tooOldRelease)}/*.deb`)));
});
after(() => lab?.close());

interface Written {
  readonly spec: unknown;
  readonly tokens: unknown;
  readonly members: readonly string[];
}

async function written(host: Booted): Promise<Written> {
  const { spec } = (await host.json(['holdfast', 'get', 'spec'])) as { spec: unknown };
  const { members } = await statusOn(host);
  const names = members.map(({ id, name }) => `${name} ${id}`).sort();
  return { spec, tokens: await host.json(['holdfast', 'token', 'list']), members: names };
}

test(`a running cluster of ${tooOldRelease.version} is refused, and keeps its files`, async () => {
  const [first, ...others] = hosts as [Booted, ...Booted[]];
  const init = (await first.json(['holdfast', 'init', '--vip', lab.vip])) as InitResult;
  await first.sh('systemctl enable --now holdfast');
  for (const host of others) {
    const { token, caHash } = init;
    const join = `holdfast join ${lab.hosts[0]?.address}:7443 --token ${token} --ca-hash ${caHash}`;
    await host.sh(`${join} && systemctl enable --now holdfast`);
  }
  await holderAmong(hosts, 3);
  await first.sh('holdfast token create --description "for the fourth host" --ttl 48h');
  await first.sh(`holdfast frontend add registry --port 5000 --member-port ${apiServerPort}`);
  const refusal = await first.sh(`! dpkg -i ${packages}/holdfast_*.deb 2>&1`);
  assert.match(refusal, /nothing was upgraded.*to 0\.15\.0 first/s);
  assert.ok((await first.sh('holdfast version')).includes(tooOldRelease.version));
  await holderAmong(hosts, 3);
});

test('a rolling upgrade from the previous release keeps all state', async () => {
  const [first] = hosts as [Booted];
  for (const host of hosts) {
    // Here that package has today's scripts too, which refuse while an old agent runs.
    await host.sh(`systemctl stop holdfast && dpkg -i ${packagesOf(latestRelease)}/*.deb`);
    await host.sh('systemctl start holdfast');
    await holderAmong(hosts, 3);
  }
  const before = await written(first);
  const former = (await statusOn(first)).members.map(({ version }) => version);
  assert.deepEqual([...new Set(former)], [latestRelease.version]);

  const last = lab.hosts.findIndex(({ name }) => name === observer.holder(lab.vip));
  const holder = hosts[last] as Booted;
  for (const host of [...hosts.filter((each) => each !== holder), holder]) {
    const said = await host.sh(`apt-get install -y --reinstall ${packages}/holdfast_*.deb 2>&1`);
    assert.match(said, /Unpacking holdfast \(\S+\) over \(/);
    await holderAmong(hosts, 3);
  }

  const { members } = await statusOn(first);
  assert.deepEqual([...new Set(members.map(({ version }) => version))], [release.version]);
  for (const host of hosts) assert.deepEqual(await written(host), before);
  assertNeverTwo(await observer.report(lab.vip));
});
