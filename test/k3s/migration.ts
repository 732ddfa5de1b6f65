/**
 * The common small cluster: kube-vip for the API and MetalLB for Services, both in k3s's manifests
 * directory. k3s applies that directory again at each start.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { stringify } from 'yaml';
import { defined } from '../../src/base/assert.ts';
import { assertNoHarm } from '../cilium/planned-work.ts';
import { until } from '../lab/harness/clock.ts';
import { assertNeverTwo, Observer } from '../lab/harness/observer.ts';
import { type K3sCluster, manifests } from './cluster.ts';
import { brought } from './directory.ts';
import { linesFor, turnOffServiceLb } from './installation.ts';
import type { K3sNode } from './node.ts';

const asAdmin = '--kubeconfig /etc/rancher/k3s/k3s.yaml';
const serviceVip = '10.77.0.200';

function kubeVipManifest(address: string): string {
  const metadata = { name: 'kube-vip', namespace: 'kube-system' };
  const labels = { app: 'kube-vip' };
  const settings = {
    address,
    port: '6443',
    vip_interface: 'eth0',
    vip_subnet: '32',
    vip_arp: 'true',
    vip_leaderelection: 'true',
    // The defaults are too short for a busy machine, on which kube-vip would lose its Lease.
    vip_leaseduration: '15',
    vip_renewdeadline: '10',
    cp_enable: 'true',
    cp_namespace: 'kube-system',
  };
  const container = {
    name: 'kube-vip',
    image: 'lab.invalid/kube-vip:1',
    args: ['manager'],
    env: Object.entries(settings).map(([name, value]) => ({ name, value })),
    resources: { requests: { cpu: '100m' } },
    securityContext: { capabilities: { add: ['NET_ADMIN', 'NET_RAW'] } },
  };
  const pod = {
    containers: [container],
    hostNetwork: true,
    nodeSelector: { 'node-role.kubernetes.io/control-plane': 'true' },
    serviceAccountName: metadata.name,
  };
  const spec = { selector: { matchLabels: labels }, template: { metadata: { labels }, spec: pod } };
  const apiGroup = 'rbac.authorization.k8s.io';
  const objects = [
    { apiVersion: 'v1', kind: 'ServiceAccount', metadata },
    {
      apiVersion: `${apiGroup}/v1`,
      kind: 'ClusterRoleBinding',
      metadata: { name: metadata.name },
      roleRef: { apiGroup, kind: 'ClusterRole', name: 'cluster-admin' },
      subjects: [{ kind: 'ServiceAccount', ...metadata }],
    },
    { apiVersion: 'apps/v1', kind: 'DaemonSet', metadata, spec },
  ];
  return objects.map((it) => stringify(it, { aliasDuplicateObjects: false })).join('---\n');
}

export async function installOldTools(cluster: K3sCluster): Promise<undefined> {
  await turnOffServiceLb(cluster);
  for (const server of cluster.servers) {
    await server.write(`${manifests}/kube-vip.yaml`, kubeVipManifest(cluster.lab.vip));
    const metalLb = readFileSync(brought('metallb-native.yaml'), 'utf8');
    await server.write(`${manifests}/metallb.yaml`, metalLb);
  }
  const [init, ...others] = linesFor(cluster, 'Install Kubernetes');
  await cluster.type(defined(init, 'the first command'));
  await cluster.useKubeconfig();
  await cluster.untilKubectl('get nodes --request-timeout=3s');
  await cluster.type(...others);
  await cluster.importImage(cluster.worker);
  await cluster.runWeb();
  const metadata = { name: 'default', namespace: 'metallb-system' };
  const common = { apiVersion: 'metallb.io/v1beta1', metadata };
  const items = [
    { ...common, kind: 'IPAddressPool', spec: { addresses: [`${serviceVip}-10.77.0.220`] } },
    { ...common, kind: 'L2Advertisement' },
  ];
  await until(() => cluster.apply({ apiVersion: 'v1', kind: 'List', items }).then(() => true), {
    everyMs: 1_000,
    what: "MetalLB's webhook",
  });
  await cluster.kubectl('expose deployment web --port 80 --type LoadBalancer');
  await untilServed(cluster);
}

async function untilServed(cluster: K3sCluster): Promise<void> {
  await cluster.shell('/usr/sbin/ip neigh flush all');
  await cluster.untilKubectl('get nodes --request-timeout=3s');
  assert.deepEqual(await cluster.addressesOf('web'), [serviceVip]);
  await using _served = await cluster.traffic([serviceVip]);
}

async function runKubeVipMigration(cluster: K3sCluster, observer: Observer): Promise<void> {
  const holder = cluster.node(await observer.waitForHolder(cluster.lab.vip));
  for (const server of [holder, ...cluster.servers.filter((it) => it !== holder)])
    await server.sh(`holdfast migrate run --kube-vip ${manifests}/kube-vip.yaml ${asAdmin}`);
}

/** Restarts k3s, and waits until it has applied MetalLB's manifest, which follows kube-vip's. */
async function restartAndApply(server: K3sNode): Promise<void> {
  await server.sh('systemctl restart k3s');
  const applied = `journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID k3s) |
    grep 'Applied manifest.*metallb.yaml'`;
  await until(() => server.sh(applied), { everyMs: 1_000, what: 'the manifests to be applied' });
}

/** Restarts every k3s, and checks that no pod matches `old` and that `web` loses nothing. */
async function restartAll(cluster: K3sCluster, old: RegExp): Promise<string> {
  await using lan = await cluster.traffic([serviceVip]);
  for (const server of cluster.servers) await restartAndApply(server);
  await cluster.worker.sh('systemctl restart k3s-agent');
  await cluster.untilHealthy();
  assert.doesNotMatch(await cluster.kubectl('get pods -A -o name'), old);
  return await assertNoHarm({ lan }, [serviceVip]);
}

/** A host has one migration at a time, so MetalLB's begins when kube-vip's is finished. */
export async function migrateBoth(cluster: K3sCluster): Promise<string> {
  const { first, servers, lab } = cluster;
  const observer = await Observer.start(lab, [lab.vip], 50);
  for (const server of servers) await server.sh(`apt install ${cluster.shared}/holdfast_*.deb`);
  await cluster.type(...linesFor(cluster, 'Run', 'docs/guides/kube-vip.md'));
  await runKubeVipMigration(cluster, observer);
  await restartAndApply(first);
  assert.doesNotMatch(await cluster.untilKubectl('get pods -A -o name'), /kube-vip/);
  for (const server of servers) await server.sh('holdfast migrate rollback');
  await cluster.untilKubectl('-n kube-system rollout status daemonset/kube-vip --timeout=30s');
  await untilServed(cluster);

  await runKubeVipMigration(cluster, observer);
  for (const server of servers) await server.sh('holdfast migrate finish');
  const kinds = 'ipaddresspools.metallb.io,l2advertisements.metallb.io';
  await first.write('/root/metallb.yaml', await cluster.kubectl(`get -A -o yaml ${kinds}`));
  await first.sh(`holdfast migrate run --metallb /root/metallb.yaml ${asAdmin}`);
  await first.sh('holdfast kubernetes connect');
  const figures = await restartAll(cluster, /kube-vip|pod\/(speaker|controller)-/);
  assertNeverTwo(await observer.report(lab.vip));

  await first.sh('holdfast migrate rollback');
  await cluster.untilKubectl('-n metallb-system rollout status deployment,daemonset --timeout=30s');
  await untilServed(cluster);
  return `during the restarts: ${figures}`;
}
