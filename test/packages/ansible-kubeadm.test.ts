/**
 * packaging/ansible/kubeadm.yml on real Kubernetes. Only the playbook changes the hosts, and each
 * test changes only its variables.
 */
import assert from 'node:assert/strict';
import { cpSync, globSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { after, before, test } from 'node:test';
import { stringify } from 'yaml';
import { localRepository } from '../../src/cli/manifest/image.ts';
import { version } from '../../src/config/version.ts';
import { binary } from '../kubernetes/binaries.ts';
import { pool, ports } from '../kubernetes/exposed-pods.ts';
import { buildImage } from '../kubernetes/image.ts';
import { KubernetesNode } from '../kubernetes/node.ts';
import { kubeProxyPatch, webPodSpec } from '../kubernetes/plain-cluster.ts';
import { kubeadmConfig, preflight } from '../kubernetes/recipe.ts';
import { harm, ServiceTraffic } from '../kubernetes/service-traffic.ts';
import type { Child } from '../lab/harness/children.ts';
import { until } from '../lab/harness/clock.ts';
import { createLab, type Lab } from '../lab/harness/lab.ts';
import { Ansible, type Played } from './ansible.ts';
import { debianRoot, packages, statusOn } from './debian.ts';
import { nextVersion, packUpgrade } from './next-version.ts';

const [firstVip = '', secondVip = ''] = pool;

let lab: Lab;
let nodes: readonly [KubernetesNode, KubernetesNode, KubernetesNode, KubernetesNode];
let ansible: Ansible;
let traffic: ServiceTraffic | undefined;
/** A watch through the control-plane VIP, which ends if its connection does. */
let watch: Child | undefined;
let controlPlaneSize = 2;
const variables: Record<string, unknown> = {};

/** The worker runs the real image, so its kube-proxy must get the node's programs explicitly. */
async function writeManifest(path: string): Promise<void> {
  const service = (name: string): object => ({
    apiVersion: 'v1',
    kind: 'Service',
    metadata: { name },
    spec: { type: 'LoadBalancer', selector: { app: 'web' }, ports: [{ port: ports.tcp }] },
  });
  const metadata = { name: 'web', labels: { app: 'web' } };
  const template = { metadata, spec: await webPodSpec(nodes) };
  const objects = [
    {
      apiVersion: 'apps/v1',
      kind: 'DaemonSet',
      metadata: { name: 'kube-proxy', namespace: 'kube-system' },
      ...kubeProxyPatch(),
    },
    {
      apiVersion: 'apps/v1',
      kind: 'Deployment',
      metadata,
      spec: { selector: { matchLabels: metadata.labels }, template },
    },
    // At first, the pool has an address for only one of them.
    service('one'),
    service('two'),
  ];
  const options = { aliasDuplicateObjects: false };
  writeFileSync(path, objects.map((object) => stringify(object, options)).join('---\n'));
}

before(async () => {
  process.umask(0o022);
  lab = await createLab({ hosts: 4 });
  const shared = join(lab.directory, 'packages');
  const image = await buildImage(shared);
  const archives = await packUpgrade(shared);
  for (const path of globSync(`${packages}/*.deb`)) cpSync(path, join(shared, basename(path)));
  // That layer has Python and the SSH server.
  const boots = lab.hosts.map((it) => KubernetesNode.boot(lab, it, shared, image, [debianRoot()]));
  nodes = (await Promise.all(boots)) as [...typeof nodes];
  for (const host of lab.hosts) await host.setForwarding(0);
  // The lab has no registry.
  await nodes[3].shareProgramsOnlyThrough('/root/patches');
  for (const archive of archives)
    await nodes[3].system.sh(`ctr -n k8s.io images import ${archive}`);
  const manifest = join(lab.directory, 'web.yaml');
  await writeManifest(manifest);
  const systems = nodes.map(({ system }) => system);
  ansible = await Ansible.prepare(lab, systems);
  Object.assign(variables, {
    holdfast_vips: lab.vip,
    holdfast_version: version,
    holdfast_packages: shared,
    holdfast_spec: { pools: [{ name: 'main', addresses: [firstVip] }] },
    holdfast_connect: true,
    holdfast_speakers: true,
    holdfast_speaker_args: ['--image', localRepository],
    holdfast_speaker_values: { podLabels: { team: 'network' } },
    kubeadm_config: kubeadmConfig(`${lab.vip}:6443`),
    kubeadm_flags: preflight.split(' '),
    kubeadm_manifests: [manifest],
  });
});
after(async () => {
  await traffic?.[Symbol.asyncDispose]();
  await lab?.close();
});

function play(...flags: readonly string[]): Promise<Played> {
  const groups = { holdfast: lab.hosts.slice(0, controlPlaneSize), workers: lab.hosts.slice(3) };
  return ansible.must({ playbook: 'kubeadm.yml', groups, variables, flags });
}

/** Each member as `NAME ROLE VERSION`. */
async function members(): Promise<string[]> {
  const status = await statusOn(nodes[0].system);
  return status.members.map((it) => `${it.name} ${it.role} ${it.version}`).sort();
}

async function startWatch(): Promise<void> {
  const isRelayed = async (): Promise<boolean> =>
    (await statusOn(nodes[0].system)).frontends[0]?.dataPath === 'relay';
  await until(isRelayed, { everyMs: 500, what: 'the relay' });
  const kubeconfig = join(lab.directory, 'admin.conf');
  const admin = await nodes[0].system.sh('cat /etc/kubernetes/admin.conf');
  writeFileSync(kubeconfig, admin, { mode: 0o600 });
  const request = ['get', '--raw', '/api/v1/namespaces?watch=true'];
  const argv = ['env', '-i', binary('kubectl'), '--kubeconfig', kubeconfig, ...request];
  const child = lab.client.spawn(argv, { log: 'watch' });
  await until(() => child.log().includes('ADDED'), { what: 'the watch', saw: () => child.log() });
  watch = child;
}

/** Since the first test, no connection to the Service has failed, and the watch has not ended. */
async function assertUnharmed(): Promise<void> {
  assert.ok(traffic !== undefined && watch !== undefined, 'the clients have not started');
  await traffic.served();
  await traffic.settled();
  const report = await traffic.report(firstVip);
  assert.ok(report.established.length > 0);
  assert.deepEqual(harm(report), {});
  assert.ok(watch.alive, watch.log().slice(-500));
}

test('blank hosts without IP forwarding come to serve a Service', async () => {
  await play();
  // A SYN that comes before kube-proxy's rule would count as harm.
  await (await ServiceTraffic.start(lab, [firstVip]))[Symbol.asyncDispose]();
  traffic = await ServiceTraffic.start(lab, [firstVip], { everyMs: 200 });
  await startWatch();
  const roles = ['n1 voter', 'n2 learner', 'n4 speaker'];
  assert.deepEqual(
    await members(),
    roles.map((it) => `${it} ${version}`),
  );
});

test('a larger pool shows in --check --diff, and then serves the second Service', async () => {
  variables.holdfast_spec = { pools: [{ name: 'main', addresses: [`${firstVip}-${secondVip}`] }] };
  const checked = await play('--check', '--diff');
  assert.match(checked.output, /^\+ pools\[main\]\.addresses.*10.77.0.201/m);
  assert.deepEqual(checked.changes, [1, 0, 0], checked.output);
  await play();
  await (await ServiceTraffic.start(lab, [secondVip]))[Symbol.asyncDispose]();
  await assertUnharmed();
});

test('a new host joins Holdfast and Kubernetes', async () => {
  controlPlaneSize = 3;
  await play();
  const isUp = async (): Promise<boolean> => {
    const backends = (await statusOn(nodes[0].system)).frontends[0]?.backends ?? [];
    return backends.filter(({ state }) => state === 'up').length === 3;
  };
  await until(isUp, { everyMs: 1_000, what: 'three API servers' });
  await assertUnharmed();
});

test('another version upgrades the voters and the speakers', async () => {
  variables.holdfast_version = nextVersion;
  await play();
  const expected = ['n1 voter', 'n2 voter', 'n3 voter', 'n4 speaker'];
  assert.deepEqual(
    await members(),
    expected.map((it) => `${it} ${nextVersion}`),
  );
  await assertUnharmed();
});

test('a second run changes nothing', async () => {
  const { changes, output } = await play();
  assert.deepEqual(changes, [0, 0, 0, 0], output);
});
