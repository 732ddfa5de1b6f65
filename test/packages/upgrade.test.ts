/**
 * From the first release's package to today's, host by host, with the data that it had written: the
 * address stays, and nothing is lost.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { release } from '../../packaging/release.ts';
import { ApiServer, apiServerPort } from '../lab/harness/api-server.ts';
import type { Booted } from '../lab/harness/booted.ts';
import type { InitResult } from '../lab/harness/cluster.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';
import { firstRelease, packagesOf } from './released.ts';

let lab: Lab;
let hosts: readonly Booted[];
let observer: Observer;

before(async () => {
  lab = await createLab({ hosts: 3 });
  hosts = await bootAll(lab);
  await ApiServer.startAll(lab.hosts);
  observer = await Observer.start(lab);
  await Promise.all(hosts.map((host) => host.sh(`dpkg -i ${packagesOf(firstRelease)}/*.deb`)));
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

test('a rolling upgrade from the previous release keeps all state', async () => {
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
  const before = await written(first);
  const former = (await statusOn(first)).members.map(({ version }) => version);
  assert.ok(!former.includes(release.version), former.join());

  const last = lab.hosts.findIndex(({ name }) => name === observer.holder(lab.vip));
  const holder = hosts[last] as Booted;
  for (const host of [...hosts.filter((each) => each !== holder), holder]) {
    const said = await host.sh(`apt-get install -y ${packages}/holdfast_*.deb 2>&1`);
    assert.match(said, /Unpacking holdfast \(\S+\) over \(/);
    await holderAmong(hosts, 3);
  }

  const { members } = await statusOn(first);
  assert.deepEqual([...new Set(members.map(({ version }) => version))], [release.version]);
  for (const host of hosts) assert.deepEqual(await written(host), before);
  assertNeverTwo(await observer.report(lab.vip));
});
