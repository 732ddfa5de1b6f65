/**
 * "Existing cluster" in docs/recipes/kubeadm.md, as printed: a cluster with one control-plane host
 * gets a VIP and two more hosts. Afterwards, nothing may depend on the first host.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { until, untilPasses } from '../lab/harness/clock.ts';
import { KubernetesCluster } from './cluster.ts';
import { growExistingCluster } from './recipe.ts';

let cluster: KubernetesCluster;

before(async () => {
  const report = (step: string): void => console.log(`${Math.round(process.uptime())} s  ${step}`);
  cluster = await KubernetesCluster.start(report, growExistingCluster);
});
after(() => cluster?.[Symbol.asyncDispose]());

test('the first API server has taken its new certificate without a restart', async () => {
  const restarts = 'jsonpath={.status.containerStatuses[0].restartCount}';
  const pod = `kube-apiserver-${cluster.controlPlane[0].name}`;
  assert.equal(await cluster.kubectl('-n', 'kube-system', 'get', 'pod', pod, '-o', restarts), '0');
});

test("without the first host, a worker's kube-proxy learns a new Service", async () => {
  await cluster.controlPlane[0].powerOff();
  const create = ['create', 'service', 'clusterip', 'afterwards', '--tcp=80'];
  // A request that fails during the failover may have taken effect all the same.
  await untilPasses(() =>
    cluster.kubectl(...create).catch(() => cluster.kubectl('get', 'service', 'afterwards')),
  );
  await until(
    async () => (await cluster.worker.system.sh('iptables-save')).includes('default/afterwards'),
    { everyMs: 1_000, what: "a rule for the Service from the worker's kube-proxy" },
  );
});

test("without the first host, a worker's kubelet starts a new pod", async () => {
  assert.equal(cluster.controlPlane[0].system.isOn, false);
  await cluster.runPod('afterwards');
});
