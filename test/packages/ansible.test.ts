/** The Ansible role, over SSH to fresh Debian hosts: it forms a cluster, and lets it grow. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Booted } from '../lab/harness/booted.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { Ansible } from './ansible.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';

let lab: Lab;
let hosts: readonly Booted[];
let ansible: Ansible;

before(async () => {
  lab = await createLab({ hosts: 7 });
  hosts = await bootAll(lab);
  ansible = await Ansible.prepare(lab, hosts);
});
after(() => lab?.close());

/** Runs the role on this many hosts; returns how many changes it made on each. */
async function play(count: number, ...flags: readonly string[]): Promise<readonly number[]> {
  const variables = {
    holdfast_vips: lab.vip,
    holdfast_packages: packages,
    holdfast_join_args: ['--http-listen', '0.0.0.0:7444'],
  };
  const groups = { holdfast: lab.hosts.slice(0, count) };
  const { changes } = await ansible.must({ groups, variables, flags });
  assert.equal(changes.length, count);
  return changes;
}

test('--check passes on new hosts, and installs nothing', async () => {
  assert.ok((await play(2, '--check')).every((made) => made > 0));
  await hosts[0]?.sh('! test -e /usr/bin/holdfast');
});

test('it forms a cluster, and adds the hosts that come later', async () => {
  const [formed] = await play(1);
  assert.notEqual(formed, 0);
  await holderAmong(hosts.slice(0, 1), 1);

  const [first, ...others] = await play(7);
  assert.equal(first, 0);
  assert.ok(others.every((made) => made > 0));
  await holderAmong(hosts, 5);
  for (const host of hosts) await host.sh('grep -F 0.0.0.0:7444 /etc/holdfast/agent.yaml');
  const [created] = JSON.parse(
    (await hosts[0]?.sh('holdfast token list -o json')) ?? '',
  ).tokens.slice(-1);
  assert.equal(created.description, 'Ansible');
  const invoked = (await hosts[1]?.sh('journalctl -o cat | grep "Invoked with"')) ?? '';
  assert.match(invoked, /'join'/);
  assert.ok(!invoked.includes(created.id), 'the token is in the journal');
});

test('a second run changes nothing', async () => {
  assert.deepEqual(await play(3), [0, 0, 0]);
  assert.deepEqual(await play(3, '--check'), [0, 0, 0]);
});

test('it takes a host back after a reset, but only when told to', async () => {
  const [first] = hosts as [Booted];
  await first.sh('systemctl disable --now holdfast && holdfast reset --yes');
  await assert.rejects(play(2), /--replace n1/);
  await play(2, '-e', 'holdfast_replace=n1');
  await holderAmong(hosts, 5);
  assert.equal((await statusOn(first)).members.length, 7);
});
