/** The Ansible role on a single host, whose agent the cluster can never spare. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Booted } from '../lab/harness/booted.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { Ansible, type Play } from './ansible.ts';
import { bootAll, packages, statusOn } from './debian.ts';

const [removedVip, addedVip] = ['10.77.0.101', '10.77.0.102'];

let lab: Lab;
let host: Booted;
let ansible: Ansible;

before(async () => {
  lab = await createLab({ hosts: 1 });
  [host] = (await bootAll(lab)) as [Booted];
  ansible = await Ansible.prepare(lab, [host]);
});
after(() => lab?.close());

function play(once: object = {}, ...flags: readonly string[]): Play {
  const variables = {
    holdfast_vips: `${lab.vip},${removedVip}`,
    holdfast_packages: packages,
    holdfast_init_args: ['--now'],
    holdfast_join_args: ['--http-listen', '0.0.0.0:7444'],
  };
  return { groups: { holdfast: lab.hosts }, variables: { ...variables, ...once }, flags };
}

test('a new cluster gets its settings, although --now has started its agent', async () => {
  await ansible.must(play());
  await host.sh('ss -Hltn | grep -F 0.0.0.0:7444');
});

test('--check passes while the agent is stopped', async () => {
  await host.sh('systemctl stop holdfast');
  const { code, output, changes } = await ansible.run(play({}, '--check'));
  await host.sh('systemctl start holdfast');
  assert.deepEqual([code, changes], [0, [1]], output);
});

test('without a record of its last run, the role does not bring a removed VIP back', async () => {
  await host.sh('rm /etc/holdfast/ansible.json');
  await until(async () => (await statusOn(host)).self.role === 'leader', { what: 'a leader' });
  await host.sh(`holdfast vip remove ${removedVip} --yes`);
  await ansible.must(play({ holdfast_vips: `${lab.vip},${removedVip},${addedVip}` }));
  const addresses = (await statusOn(host)).vips.map(({ address }) => address);
  assert.deepEqual(addresses, [lab.vip, addedVip]);
});
