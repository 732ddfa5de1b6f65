/** What the labs cannot show of the playbooks: zypper, other kinds of VIP, and a later kubeadm. */
import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { parse } from 'yaml';
import { defaultSpec, specToDocument } from '../../src/cluster/spec/document.ts';
import type { VipSpec } from '../../src/cluster/spec/spec.ts';
import type { Outcome } from '../lab/harness/shell.ts';
import { LocalAnsible, playbooks } from './ansible-local.ts';

/** This zypper has nothing to do, and says so in German unless the locale is C. */
async function installedWithZypper(exitStatus: number): Promise<Outcome> {
  using ansible = new LocalAnsible();
  const answer = 'if [ "$LC_ALL" = C ]; then echo Nothing to do.; else echo Nichts zu tun.; fi';
  ansible.standIn('zypper', `${answer}; exit ${exitStatus}`);
  const variables = {
    ansible_facts: { pkg_mgr: 'zypper' },
    holdfast_package: 'holdfast.rpm',
    holdfast_is_copied: true,
    holdfast_is_pinned: false,
  };
  const playbook = ansible.roleTasks('install.yml');
  return await ansible.run({ playbook, startAt: 'Install the package with zypper', variables });
}

test('zypper may skip a repository and speak another language, but must not fail', async () => {
  const [REPOSITORY_SKIPPED, SCRIPT_FAILED] = [106, 107];
  for (const status of [0, REPOSITORY_SKIPPED]) {
    const { stdout } = await installedWithZypper(status);
    assert.match(stdout, /^n1 +: ok=1 +changed=0 .* failed=0/m);
  }
  assert.match((await installedWithZypper(SCRIPT_FAILED)).stdout, /^n1 .* failed=1/m);
});

interface Installed extends Outcome {
  readonly endpoint: string | undefined;
  /** The arguments of each call of kubeadm. */
  readonly calls: readonly string[];
}

/**
 * Runs the play "Install Kubernetes" without its joins.
 *
 * @param written the VIP in `holdfast_vips`
 * @param vip what `holdfast init` has made of that; null for a cluster without a frontend
 */
async function installKubernetes(
  written: string,
  vip: (Partial<VipSpec> & Pick<VipSpec, 'address'>) | null,
  { vipPort = 6443, hosts = ['n1'] } = {},
): Promise<Installed> {
  using ansible = new LocalAnsible();
  const vips =
    vip === null ? [] : [vip, { address: '10.0.0.99' }].map((it) => ({ interface: null, ...it }));
  const spec = defaultSpec({ vips, vipPort, backendPort: 6443, frontends: [] });
  const document = specToDocument({ clusterName: 'c', revision: 1, spec });
  ansible.standIn('holdfast', `cat ${ansible.write('spec.json', JSON.stringify(document))}`);
  const log = ansible.write('calls', '');
  ansible.standIn('kubeadm', `echo "$@" >> ${log}`);
  const config = join(ansible.path, 'kubeadm.yaml');
  const variables = {
    holdfast_arguments: ['--vip', `${written},10.0.0.99`],
    holdfast_first: 'n1',
    config_file: config,
    kubelet_conf: { stat: { exists: false } },
    joins: false,
  };
  const playbook = join(playbooks, 'kubeadm.yml');
  const outcome = await ansible.run({ playbook, startAt: 'Find the nodes', hosts, variables });
  const endpoint = existsSync(config)
    ? parse(readFileSync(config, 'utf8')).controlPlaneEndpoint
    : undefined;
  return { ...outcome, endpoint, calls: readFileSync(log, 'utf8').split('\n').slice(0, -1) };
}

test("kubeadm's endpoint is the one that Holdfast serves", async () => {
  const leased = { address: '10.0.0.57', dhcp: { clientId: 'api' } };
  for (const [written, vip, vipPort, expected] of [
    ['fd00::100', { address: 'fd00::100' }, 6443, '[fd00::100]:6443'],
    ['dhcp', leased, 6443, '10.0.0.57:6443'],
    ['api.example', { address: 'fd00::100', dnsName: 'api.example' }, 443, 'api.example:443'],
  ] as const) {
    const { code, stdout, endpoint } = await installKubernetes(written, vip, { vipPort });
    assert.deepEqual([code, endpoint], [0, expected], stdout);
  }
});

test('without a frontend for the API, no Kubernetes cluster is created', async () => {
  const { stdout, calls } = await installKubernetes('10.0.0.100', null);
  assert.match(stdout, /Holdfast has no frontend for the API/);
  assert.deepEqual(calls, []);
});

test('the certificates are uploaded through the VIP, with every version of kubeadm', async () => {
  const { calls } = await installKubernetes(
    '10.0.0.100',
    { address: '10.0.0.100' },
    { hosts: ['n1', 'n2'] },
  );
  const upload = calls.find((it) => it.includes('upload-certs')) ?? assert.fail(calls.join('\n'));
  // With its default kubeconfig, a later kubeadm replaces the VIP by the local API server.
  const standard = '/etc/kubernetes/admin.conf';
  const [, kubeconfig = standard] = /--kubeconfig (\S+)/.exec(upload) ?? [];
  assert.notEqual(kubeconfig, standard);
  assert.equal(join(kubeconfig), standard);
});
