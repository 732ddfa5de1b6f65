/** Which package the Ansible role takes from a directory that has several versions. */
import assert from 'node:assert/strict';
import { basename } from 'node:path';
import { test } from 'node:test';
import { LocalAnsible } from './ansible-local.ts';

const versions = ['0.1.0', '0.8.0', '0.10.0', '0.9.0', '0.9.1'];

async function chosen(manager: string, names: readonly string[], pinned = ''): Promise<string> {
  using ansible = new LocalAnsible();
  for (const name of names) ansible.write(name, '');
  const variables = {
    holdfast_packages: ansible.path,
    holdfast_version: pinned,
    ansible_facts: { pkg_mgr: manager, architecture: 'x86_64' },
  };
  const playbook = ansible.roleTasks('choose.yml', {
    debug: { msg: 'chose <{{ holdfast_package }}>' },
  });
  const { stdout, stderr } = await ansible.run({ playbook, variables });
  return basename(/"chose <(.*)>/.exec(stdout)?.[1] ?? assert.fail(stdout + stderr));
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
