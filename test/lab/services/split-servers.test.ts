/**
 * Clusters in the shapes of k3s and RKE2, whose servers may lack the control-plane label or a Node.
 * The API server and the DaemonSet controller are real.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { V1PodList } from '@kubernetes/client-node';
import { askStatus } from '../harness/agent-view.ts';
import { patienceMs, until, untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { PodRelease, podObjects } from '../harness/pod-release.ts';

let lab: Lab;
let n1: Host;
let api: KubeApi;
let release: PodRelease;

before(async () => {
  lab = await createLab({ hosts: 3 });
  n1 = lab.host('n1');
  api = await KubeApi.start(n1);
  api.startControllers('daemonset');
  release = await PodRelease.install(api);
  await Cluster.form(lab, { members: 3 });
});
after(() => lab?.close());

function kubernetes(line: string): string[] {
  return ['kubernetes', ...line.split(' '), '--kubeconfig', api.kubeconfig];
}

async function addNode(name: string, roles: readonly string[], annotations = {}): Promise<void> {
  const labels = Object.fromEntries(roles.map((it) => [`node-role.kubernetes.io/${it}`, 'true']));
  const metadata = { name, annotations, labels: { ...labels, 'kubernetes.io/os': 'linux' } };
  await api.call('POST', '/api/v1/nodes', { metadata });
}

/** The Nodes for which the DaemonSet controller has created a speaker's pod. */
async function speakerNodes(): Promise<string> {
  const { items } = await api.call<V1PodList>('GET', `${podObjects}/pods`);
  const names = items.map(({ spec }) => {
    const required = spec?.affinity?.nodeAffinity?.requiredDuringSchedulingIgnoredDuringExecution;
    return required?.nodeSelectorTerms[0]?.matchFields?.[0]?.values?.[0];
  });
  return names.sort().join();
}

test('connect --pool stops for ServiceLB, although no server has a Node', async () => {
  const account = { metadata: { name: 'svclb' } };
  await api.call('POST', '/api/v1/namespaces/kube-system/serviceaccounts', account);
  const connect = kubernetes('connect --pool 10.77.0.200-10.77.0.220');
  await assert.rejects(n1.must(connect), /ServiceLB also serves.*kube-system\/svclb/s);

  // A server's own arguments are better evidence than what ServiceLB has left behind.
  const args = JSON.stringify(['server', '--disable', 'servicelb']);
  await addNode('n1', ['control-plane', 'etcd'], { 'k3s.io/node-args': args });
  await n1.must(connect);
});

test("add-speakers leaves out a voter's etcd-only Node, and no other", async () => {
  await n1.must(kubernetes('connect'));
  for (const name of ['n2', 'bare-etcd']) await addNode(name, ['etcd']);
  for (const name of ['n3', 'worker']) await addNode(name, []);
  // No kubelet makes the pods ready.
  const added = n1.must(kubernetes('add-speakers --timeout 3s'));
  await assert.rejects(added, /no speaker for n2:.*not all speakers are ready/s);
  await untilEqual("the speakers' Nodes", speakerNodes, 'bare-etcd,n3,worker');
});

test("a speaker's pod beside a voter waits, also while the voter restarts", async () => {
  const n3 = lab.host('n3');
  await release.start(n3, 'speaker', [`--data-dir=${join(n3.directory, 'pod')}`]);
  await until(() => /waiting: /.test(release.log(n3)), { what: 'the pod to wait' });
  await n3.stopAgent();
  // The pod tries again every second.
  await sleep(3_000);
  await n3.startAgent();
  assert.doesNotMatch(release.log(n3), /stop it first|requesting admission/);
  assert.match(release.log(n3), /waiting: this node runs another agent/);
});

test('that pod becomes a speaker when the voter has left', async () => {
  const n3 = lab.host('n3');
  await n3.stopAgent();
  await n1.must(['member', 'remove', 'n3']);
  const hasJoined = async (): Promise<boolean> =>
    (await askStatus(n1)).members.some(({ role, reachable }) => role === 'speaker' && reachable);
  await until(hasJoined, {
    everyMs: 1_000,
    timeoutMs: 30_000 + patienceMs,
    what: 'the pod to join',
    saw: () => release.log(n3),
  });
  await release.stop(n3);
});
