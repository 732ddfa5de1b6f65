/** `add-speakers` when Kubernetes' own DaemonSet controller may not create the pods. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { V1PodList } from '@kubernetes/client-node';
import type { Child } from '../harness/children.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';

const namespace = '/api/v1/namespaces/holdfast-system';
const admission = '/apis/admissionregistration.k8s.io/v1';

let lab: Lab;
let n1: Host;
let api: KubeApi;

before(async () => {
  lab = await createLab({ hosts: 1 });
  n1 = lab.host('n1');
  api = await KubeApi.start(n1);
  api.startControllers('daemonset');
  await Cluster.form(lab, { members: 1 });
  await n1.must(['kubernetes', 'connect', '--kubeconfig', api.kubeconfig]);
  const metadata = { name: 'worker1', labels: { 'kubernetes.io/os': 'linux' } };
  await api.call('POST', '/api/v1/nodes', { metadata });
  await api.call('POST', '/api/v1/namespaces', { metadata: { name: 'holdfast-system' } });
});
after(() => lab?.close());

function addSpeakers(timeout: string): readonly string[] {
  return ['kubernetes', 'add-speakers', '--timeout', timeout, '--kubeconfig', api.kubeconfig];
}

async function untilPrinted(command: Child, reason: RegExp): Promise<void> {
  await until(() => reason.test(command.log()), { what: `${reason}`, saw: () => command.log() });
}

/** The DaemonSet controller retries with a growing delay, but at once after a change. */
async function retryNow(): Promise<void> {
  const path = '/apis/apps/v1/namespaces/holdfast-system/daemonsets/holdfast-speaker';
  await api.call('PATCH', path, { metadata: { annotations: { retried: `${Date.now()}` } } });
}

test('add-speakers prints each refusal while it waits, and succeeds once they end', async (t) => {
  const limit = { hard: { pods: '0' } };
  await api.call('POST', `${namespace}/resourcequotas`, {
    metadata: { name: 'none' },
    spec: limit,
  });
  const status = { ...limit, used: { pods: '0' } };
  await api.call('PATCH', `${namespace}/resourcequotas/none/status`, { status });
  const argv = [n1.program, ...addSpeakers('1h'), '--data-dir', n1.dataDir];
  const command = n1.spawn(argv, { log: 'add-speakers' });
  await untilPrinted(command, /exceeded quota: none/);

  const metadata = { name: 'no-host-network' };
  const rule = {
    apiGroups: [''],
    apiVersions: ['v1'],
    operations: ['CREATE'],
    resources: ['pods'],
  };
  const validations = [{ expression: '!has(object.spec.hostNetwork)', message: 'ask the admins' }];
  await api.call('POST', `${admission}/validatingadmissionpolicies`, {
    metadata,
    spec: { matchConstraints: { resourceRules: [rule] }, validations },
  });
  await api.call('POST', `${admission}/validatingadmissionpolicybindings`, {
    metadata,
    spec: { policyName: metadata.name, validationActions: ['Deny'] },
  });
  await untilPrinted(command, /no-host-network.*ask the admins/);

  const { code, stderr } = await n1.cli(addSpeakers('1ms'));
  t.diagnostic(stderr);
  assert.match(stderr, /not all speakers .*ask the admins.*admission policy or quota/s);
  assert.doesNotMatch(stderr, /logs/);
  assert.equal(code, 1);

  await api.call('DELETE', `${admission}/validatingadmissionpolicybindings/${metadata.name}`);
  await api.call('DELETE', `${namespace}/resourcequotas/none`);
  const pod = await until(
    async () => {
      await retryNow();
      return (await api.call<V1PodList>('GET', `${namespace}/pods`)).items[0] ?? false;
    },
    { everyMs: 1_000, what: 'a pod' },
  );
  await api.call('PATCH', `${namespace}/pods/${pod.metadata?.name}/status`, {
    status: { conditions: [{ type: 'Ready', status: 'True' }] },
  });
  assert.equal((await command.ended).code, 0, command.log());
  t.diagnostic(command.log());
});

test('a refusal that has ended is not blamed for a pod that is not ready', async () => {
  const { stderr } = await n1.cli([...addSpeakers('3s'), '--image', 'registry.example/other']);
  assert.match(stderr, /not all speakers .* logs /s);
  assert.doesNotMatch(stderr, /quota|admins/);
});

test('a repeated command makes Kubernetes retry at once, however long its delay is', async () => {
  const quota = { metadata: { name: 'none' }, spec: { hard: { pods: '0' } } };
  await api.call('POST', `${namespace}/resourcequotas`, quota);
  const status = { ...quota.spec, used: { pods: '0' } };
  await api.call('PATCH', `${namespace}/resourcequotas/none/status`, { status });
  const hasPod = async (): Promise<boolean> =>
    (await api.call<V1PodList>('GET', `${namespace}/pods`)).items.length > 0;
  await until(
    async () => {
      await api.call('DELETE', `${namespace}/pods`);
      return !(await hasPod());
    },
    { what: 'no pod' },
  );
  // Each failure doubles the delay, from 5 ms up to 1,000 s.
  for (let failures = 0; failures < 40; failures++) {
    await retryNow();
    await sleep(25);
  }
  await n1.cli(addSpeakers('5s'));
  assert.equal(await hasPod(), false);

  await api.call('DELETE', `${namespace}/resourcequotas/none`);
  await until(
    async () => {
      await n1.cli(addSpeakers('2s'));
      return hasPod();
    },
    { what: 'a pod' },
  );
});
