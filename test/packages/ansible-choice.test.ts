/** Which package the Ansible role takes from a directory that has several versions. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { test } from 'node:test';
import { root } from '../../packaging/bundle.ts';
import { must } from '../lab/harness/shell.ts';

const versions = ['0.1.0', '0.8.0', '0.10.0', '0.9.0', '0.9.1'];
const tasks = [
  { import_tasks: join(root, 'packaging/ansible/roles/holdfast/tasks/choose.yml') },
  { debug: { msg: 'chose <{{ holdfast_package }}>' } },
];

async function chosen(manager: string, names: readonly string[], pinned = ''): Promise<string> {
  using home = mkdtempDisposableSync(join(tmpdir(), 'holdfast-ansible-'));
  for (const name of names) writeFileSync(join(home.path, name), '');
  const vars = {
    holdfast_packages: home.path,
    holdfast_version: pinned,
    ansible_pkg_mgr: manager,
    ansible_architecture: 'x86_64',
  };
  const playbook = join(home.path, 'play.json');
  writeFileSync(
    playbook,
    JSON.stringify([{ hosts: 'localhost', gather_facts: false, vars, tasks }]),
  );
  const env = { HOME: home.path, LC_ALL: 'C.UTF-8' };
  const output = await must(['ansible-playbook', playbook], { env });
  return basename(/chose <(.*)>/.exec(output)?.[1] ?? assert.fail(output));
}

const files = versions.flatMap((it) => [`holdfast_${it}_amd64.deb`, `holdfast-${it}-1.x86_64.rpm`]);

test('it takes the newest, and 0.10.0 is newer than 0.9.0', async () => {
  assert.equal(await chosen('apt', files), 'holdfast_0.10.0_amd64.deb');
  assert.equal(await chosen('dnf', files), 'holdfast-0.10.0-1.x86_64.rpm');
});

test('holdfast_version pins the version', async () => {
  assert.equal(await chosen('apt', files, '0.9.0'), 'holdfast_0.9.0_amd64.deb');
  assert.equal(await chosen('dnf', files, '0.1.0'), 'holdfast-0.1.0-1.x86_64.rpm');
  await assert.rejects(chosen('apt', files, '0.9'), /no package of version 0.9 for this host/);
});

test('it fails without a package for the host', async () => {
  await assert.rejects(chosen('apt', ['holdfast_0.10.0_arm64.deb']), /no package for this host/);
});
