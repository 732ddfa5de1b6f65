/** Runs the recipes' Holdfast commands verbatim, except those that need Kubernetes. */
import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import type { LocalStatus } from '../../src/local-proxy/status.ts';
import type { Booted } from '../lab/harness/booted.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { bootAll, bootOne, holderAmong, packages, statusOn } from './debian.ts';
import { Typist, typedLines } from './typed.ts';

let lab: Lab;
let hosts: readonly Booted[];
let worker: Booted;

before(async () => {
  lab = await createLab({ hosts: 2 });
  [hosts, worker] = await Promise.all([bootAll(lab), bootOne(lab.client)]);
});
after(() => lab?.close());

/** These pages have no typed commands, and have their own tests. */
const automated = ['ansible.md', 'cluster-api.md', 'gitops.md', 'talos.md'];
const extraPorts: Readonly<Record<string, number[]>> = {
  'k0s.md': [8132, 9443],
  'rke2.md': [9345],
};
const pages = readdirSync(join(root, 'docs/recipes')).filter((name) => !automated.includes(name));

for (const page of pages) {
  test(`${page} leads to a cluster that serves the ports it needs`, async () => {
    const typist = new Typist(hosts, packages, worker);
    const lines = typedLines(`docs/recipes/${page}`).filter(
      ({ line }) => !line.startsWith('holdfast kubernetes'),
    );
    const later = lines.filter(({ line }) => line === 'holdfast status');
    assert.ok(lines.length >= 7 && later.length > 0);
    for (const each of lines) if (!later.includes(each)) await typist.type(each);
    await holderAmong(hosts, 1);
    for (const each of later)
      assert.match(await typist.type(each), /^WAITING: 10\.77\.0\.100 is served by n1/);

    const ports = [6443, ...(extraPorts[page] ?? [])];
    const { frontends, members } = await statusOn(hosts[0] as Booted);
    assert.deepEqual(frontends.map(({ port }) => port).sort(), ports.sort());
    assert.equal(members.length, 2);

    const local = (await worker.json(['holdfast', 'local', 'status'])) as LocalStatus;
    assert.equal(local.catchesVip, true);
    assert.deepEqual(
      local.ports.map(({ servers }) => servers.length),
      local.ports.map(() => 2),
    );
    await worker.sh('systemctl disable --now holdfast-local && holdfast local leave');

    const forget = 'systemctl disable --now holdfast && holdfast reset --yes';
    await Promise.all(hosts.map((host) => host.sh(forget)));
  });
}

test('bootstrap --now finds an installed distribution, and can be repeated', async () => {
  const [first, second] = hosts as [Booted, Booted];
  const flags = `--peers ${lab.hosts.map(({ address }) => address).join()} --vip ${lab.vip}`;
  const bootstrap = `echo ${'5e'.repeat(32)} | holdfast bootstrap --secret-file - ${flags} --now`;
  for (const host of hosts)
    await host.sh(`apt install ${packages}/holdfast_*.deb && touch /usr/local/bin/rke2`);
  const [created, joined] = await Promise.all([first.sh(bootstrap), second.sh(bootstrap)]);

  assert.match(created, /^WAITING: .*\n\nNext, set up RKE2 on this host/m);
  assert.match(joined, /server: https:\/\/10\.77\.0\.100:9345/);
  const { frontends } = await statusOn(second);
  assert.deepEqual(
    frontends.map(({ port }) => port),
    [6443, 9345],
  );
  assert.match(await second.sh(bootstrap), /^WAITING: /m);
});
