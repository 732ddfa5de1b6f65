/** Member repair and the drain hold against a real API server, with Nodes but no kubelets. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1PodList } from '@kubernetes/client-node';
import { pauseImage } from '../../kubernetes/image.ts';
import { askStatus } from '../harness/agent-view.ts';
import { until, untilEqual } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { changeSpec } from '../harness/spec.ts';

const pods = '/api/v1/namespaces/holdfast-drain/pods';

test('the drain of the only voter waits until the vote has moved', async () => {
  await using lab = await createLab({ hosts: 2 });
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  const [api, cluster] = await Promise.all([KubeApi.start(lab.client), Cluster.form(lab)]);
  await changeSpec({ lab, cluster }, (spec) => {
    spec.memberRepair = { delay: '1s' };
  });
  const labels = { 'node-role.kubernetes.io/control-plane': '' };
  for (const name of ['n1', 'n2']) {
    await api.call('POST', '/api/v1/nodes', { metadata: { name, labels } });
  }
  const podNames = async (): Promise<unknown> =>
    (await api.call<V1PodList>('GET', pods)).items.map(({ metadata }) => metadata?.name);
  const roles = async (): Promise<unknown> =>
    (await askStatus(n2)).members.map(({ name, role }) => `${name} ${role}`);
  const drain = async (name: string): Promise<void> => {
    await api.call('PATCH', `/api/v1/nodes/${name}`, { spec: { unschedulable: true } });
    const eviction = { apiVersion: 'policy/v1', kind: 'Eviction', metadata: { name } };
    await api.call('POST', `${pods}/${name}/eviction`, eviction);
  };
  const kubeconfig = ['--kubeconfig', api.kubeconfig];
  const hold = ['--hold-drain', '--hold-drain-image', pauseImage];
  await n1.must(['kubernetes', 'connect', ...kubeconfig, ...hold]);
  await untilEqual('the pods', podNames, ['n1', 'n2']);

  await n2.stopAgent();
  await drain('n1');
  await until(async () => /waiting: n1/.test(await n1.must(['kubernetes', 'status'])), {
    what: 'the held drain in the status',
  });
  assert.deepEqual(await podNames(), ['n1', 'n2']);

  await n2.startAgent();
  await untilEqual('the pods', podNames, ['n2']);
  await n1.killAgent();
  assert.deepEqual(await roles(), ['n1 learner', 'n2 voter']);

  await api.call('DELETE', '/api/v1/nodes/n1');
  await untilEqual('the roles', roles, ['n2 voter']);
  const events = await n2.must(['events']);
  assert.match(events, /n2 demotes n1: the Node of n1 is cordoned, and the VIP depends on it/);
  assert.match(events, /n2 removes n1: its Node was deleted/);

  const refused = await n2.cli(['kubernetes', 'disconnect']);
  assert.match(refused.stderr, /--kubeconfig/);
  await n2.must(['kubernetes', 'disconnect', ...kubeconfig]);
  assert.deepEqual(await podNames(), []);
});
