/** The Ansible role, over SSH to fresh Debian hosts: it forms a cluster, and lets it grow. */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import type { Booted } from '../lab/harness/booted.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { failure, must } from '../lab/harness/shell.ts';
import { bootAll, holderAmong, packages, statusOn } from './debian.ts';

const playbook = join(root, 'packaging/ansible/site.yml');

let lab: Lab;
let hosts: readonly Booted[];
let key: string;

before(async () => {
  lab = await createLab({ hosts: 7 });
  hosts = await bootAll(lab);
  key = join(lab.directory, 'key');
  await must(['ssh-keygen', '-q', '-t', 'ed25519', '-N', '', '-f', key]);
  const input = readFileSync(`${key}.pub`, 'utf8');
  const admit = 'mkdir -p /root/.ssh && cat > /root/.ssh/authorized_keys';
  await Promise.all(hosts.map((host) => host.must(['sh', '-c', admit], { input })));
});
after(() => lab?.close());

/** Runs the role on this many hosts; returns how many changes it made on each. */
async function play(count: number, ...flags: readonly string[]): Promise<readonly number[]> {
  const inventory = join(lab.directory, 'hosts.ini');
  const lines = lab.hosts
    .slice(0, count)
    .map(({ name, address }) => `${name} ansible_host=${address}`);
  writeFileSync(inventory, ['[holdfast]', ...lines, ''].join('\n'));
  const home = join(lab.directory, 'ansible');
  mkdirSync(home, { recursive: true });
  const given = {
    holdfast_vips: lab.vip,
    holdfast_packages: packages,
    holdfast_join_args: ['--http-listen', '0.0.0.0:7444'],
  };
  const outcome = await lab.client.exec(
    ['ansible-playbook', '-i', inventory, '-e', JSON.stringify(given), ...flags, playbook],
    {
      env: {
        ANSIBLE_HOST_KEY_CHECKING: 'False',
        ANSIBLE_PRIVATE_KEY_FILE: key,
        ANSIBLE_REMOTE_USER: 'root',
        ANSIBLE_HOME: home,
        ANSIBLE_LOCAL_TEMP: home,
        HOME: home,
      },
      timeoutMs: 600_000,
    },
  );
  assert.equal(outcome.code, 0, failure(outcome));
  assert.doesNotMatch(outcome.stdout, /--token \w/, 'a secret was printed');
  const changes = [...outcome.stdout.matchAll(/^n\d .* changed=(\d+) /gm)];
  assert.equal(changes.length, count);
  return changes.map(([, made]) => Number(made));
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
  for (const host of hosts.slice(1)) await host.sh('grep -F 0.0.0.0:7444 /etc/holdfast/agent.yaml');
});

test('a second run changes nothing', async () => {
  assert.deepEqual(await play(3), [0, 0, 0]);
  assert.deepEqual(await play(3, '--check'), [0, 0, 0]);
});

test('a changed VIP or frontend fails the run until it is applied to the cluster', async () => {
  const [first] = hosts as [Booted];
  const changed = (fields: object): string[] => ['-e', JSON.stringify(fields)];
  const withPort = changed({ holdfast_init_args: ['--frontend', '8443'] });
  await assert.rejects(play(1, ...withPort), /lacks a frontend on port 8443.*holdfast apply/);

  await first.sh('holdfast frontend add web --port 8443');
  assert.deepEqual(await play(1), [0], 'the variables need not follow the cluster');
  await play(1, ...withPort);
  await first.sh('holdfast frontend remove web --yes');
  assert.deepEqual(await play(1, ...withPort), [0]);

  // Up to 0.11.0, the role left no record.
  await first.sh('rm /etc/holdfast/ansible.json');
  await assert.rejects(
    play(1, '--check', ...changed({ holdfast_vips: '10.77.0.101' })),
    /lacks the VIP 10.77.0.101 and still has the VIP 10.77.0.100/,
  );
  await play(1);
});

test('it takes a host back after a reset, but only when told to', async () => {
  const [first] = hosts as [Booted];
  await first.sh('systemctl disable --now holdfast && holdfast reset --yes');
  await assert.rejects(play(2), /--replace n1/);
  await play(2, '-e', 'holdfast_replace=n1');
  await holderAmong(hosts, 5);
  assert.equal((await statusOn(first)).members.length, 7);
});
