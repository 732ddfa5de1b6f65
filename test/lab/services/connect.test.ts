/** What the `kubernetes` commands refuse and report, against real API servers. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Namespace } from '@kubernetes/client-node';
import type { ConnectedStatus } from '../../../src/cluster/kubernetes.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';

test('connect and add-speakers', async (t) => {
  await using lab = await createLab({ hosts: 1 });
  const n1 = lab.host('n1');
  const api = await KubeApi.start(n1);
  await Cluster.form(lab, { members: 1 });
  const run = (line: string) =>
    n1.cli(['kubernetes', ...line.split(' '), '--kubeconfig', api.kubeconfig]);
  const addSpeakers = 'add-speakers --image registry.example/holdfast --timeout 1s';
  const connect = 'connect --pool 10.77.0.200-10.77.0.201';

  await t.test('speakers need a connection', async () => {
    assert.match((await run(addSpeakers)).stderr, /run `holdfast kubernetes connect --pool/);
  });

  await t.test('a running MetalLB stops only a connect that would compete', async () => {
    const namespace = '/api/v1/namespaces/default';
    await api.call('POST', `${namespace}/serviceaccounts`, { metadata: { name: 'default' } });
    const containers = [{ name: 'controller', image: 'registry.example/metallb/controller:v1' }];
    await api.call('POST', `${namespace}/pods`, { metadata: { name: 'lb' }, spec: { containers } });

    const refused = await run(connect);
    assert.match(refused.stderr, /MetalLB .*the pod default\/lb.*holdfast migrate.*--class-only/);
    const warned = await run('connect');
    assert.match(warned.stderr, /^warning: MetalLB/);
    const alongside = await run(`${connect} --class-only -o json`);
    assert.deepEqual([refused.code, warned.code, alongside.code, alongside.stderr], [1, 0, 0, '']);

    const { competitors, speakers, hasProbeToken } = JSON.parse(alongside.stdout);
    assert.deepEqual([competitors, speakers.need], [[], 'required']);
    assert.equal(hasProbeToken, false, 'this API server allows anonymous requests');
  });

  await t.test('another --pool does not replace the addresses', async () => {
    const { stderr } = await run('connect --class-only --pool 10.77.0.210');
    assert.match(stderr, /the pool default has other addresses/);
  });

  await t.test('set and connect change only the options that they are given', async () => {
    const options = async (): Promise<unknown> => {
      const status = (await n1.json(['kubernetes', 'status'])) as ConnectedStatus;
      return [status.isDefault, status.marksDeadPods, status.avoidsDeadNodes];
    };
    assert.equal((await run('set --mark-dead-pods')).code, 0);
    assert.deepEqual(await options(), [false, true, true]);
    assert.equal((await run('set --no-avoid-dead-nodes --no-mark-dead-pods')).code, 0);
    assert.deepEqual(await options(), [false, false, false]);
    assert.deepEqual([(await run('set')).code, await options()], [0, [false, false, false]]);

    const { code, stderr } = await run('connect --crds');
    assert.deepEqual([code, stderr, await options()], [0, '', [false, false, false]]);
    assert.match((await run(`${connect} --avoid-dead-nodes`)).stderr, /--class-only still applies/);
    assert.deepEqual(await options(), [false, false, true]);
  });

  await t.test(
    "a pool is offered to another load balancer's Services only with --yes",
    async () => {
      const { code, stderr } = await run('set --no-class-only');
      assert.match(stderr, /MetalLB .*nothing was changed.*--yes/s);
      assert.equal(code, 1);
      assert.partialDeepStrictEqual(await n1.json(['kubernetes', 'status']), { isDefault: false });
    },
  );

  await t.test("another cluster's kubeconfig gets no token, and changes nothing", async () => {
    const other = await KubeApi.start(lab.client);
    for (const line of [
      addSpeakers,
      'set --no-class-only',
      'remove-speakers',
      'disconnect --yes',
    ]) {
      const args = ['kubernetes', ...line.split(' '), '--kubeconfig', other.kubeconfig];
      assert.match((await n1.cli(args)).stderr, /another cluster .*nothing was changed/, line);
    }
    const missing = await n1.cli(['kubernetes', 'disconnect', '--yes', '--kubeconfig', '/missing']);
    assert.match(missing.stderr, /cannot use the kubeconfig \/missing/);
    assert.doesNotMatch(missing.stderr, /admin\.conf/);
    assert.partialDeepStrictEqual(await n1.json(['kubernetes', 'status']), { isDefault: false });
    assert.doesNotMatch(await n1.must(['token', 'list']), /add-speakers/);
  });

  await t.test('an existing namespace becomes privileged only with --yes', async () => {
    const label = 'pod-security.kubernetes.io/enforce';
    const path = '/api/v1/namespaces/shop';
    const level = async (): Promise<string | undefined> =>
      (await api.call<V1Namespace>('GET', path)).metadata?.labels?.[label];
    const metadata = { name: 'shop', labels: { [label]: 'baseline' } };
    await api.call('POST', '/api/v1/namespaces', { metadata });
    await api.call('POST', `${path}/serviceaccounts`, { metadata: { name: 'default' } });
    assert.match((await run(`${addSpeakers} -n shop`)).stderr, /forbids the speakers.*--yes/s);
    assert.equal(await level(), 'baseline');
    await run(`${addSpeakers} -n shop --yes`);
    assert.equal(await level(), 'privileged');
  });

  await t.test('the speakers stay in their namespace unless another is named', async () => {
    assert.match((await run(addSpeakers)).stderr, /kubectl -n shop logs/);
    assert.match((await run('remove-speakers')).stderr, /--yes/);
  });

  await t.test(
    'pods that do not start are a failure, and a Helm release is left alone',
    async () => {
      // No controller manager runs here.
      const { code, stderr } = await run(`${addSpeakers} -n holdfast-system`);
      assert.match(stderr, /not all speakers are ready.*kubectl -n holdfast-system logs/);
      assert.equal(code, 1);
      const path = '/apis/apps/v1/namespaces/holdfast-system/daemonsets/holdfast-speaker';
      const annotations = { 'meta.helm.sh/release-name': 'holdfast' };
      await api.call('PATCH', path, { metadata: { annotations } });
      assert.match((await run(addSpeakers)).stderr, /belongs to a Helm release/);
    },
  );

  await t.test('with a new CA, status advises a connect, and that works', async () => {
    await api.replaceCa();
    let status = '';
    const advises = async (): Promise<boolean> => {
      status = (await n1.cli(['status'])).stdout;
      return /another CA.*run `holdfast kubernetes connect`/.test(status);
    };
    await until(advises, { everyMs: 500, what: 'the advice', saw: () => status });
    assert.doesNotMatch(status, /use-system-ca/);
    const { code, stderr } = await run('connect --class-only');
    assert.equal(code, 0, stderr);
    assert.doesNotMatch(await n1.must(['status']), /controller is failing/);
  });

  await t.test(
    'where Cilium runs, a first connect marks dead pods unless told not to',
    async () => {
      const marksAfter = async (line: string): Promise<unknown> => {
        const { code, stdout, stderr } = await run(line);
        assert.equal(code, 0, stderr);
        const { marksDeadPods } = (await n1.json(['kubernetes', 'status'])) as ConnectedStatus;
        const role = await api.call(
          'GET',
          '/apis/rbac.authorization.k8s.io/v1/clusterroles/holdfast',
        );
        assert.equal(JSON.stringify(role).includes('pods/status'), marksDeadPods);
        return [marksDeadPods, stdout.includes('Cilium runs here')];
      };
      const afresh = async (line: string): Promise<unknown> => {
        assert.equal((await run('disconnect --yes')).code, 0);
        return marksAfter(line);
      };
      const config = { metadata: { name: 'cilium-config' } };
      await api.call('POST', '/api/v1/namespaces/shop/configmaps', config);
      assert.deepEqual(await afresh('connect'), [false, false], "a tenant's ConfigMap");

      await api.call('POST', '/api/v1/namespaces/kube-system/configmaps', config);
      assert.deepEqual(await afresh('connect'), [true, true]);
      assert.match((await run('connect --dry-run')).stdout, /pods\/status/);
      assert.deepEqual(await afresh('connect --no-mark-dead-pods'), [false, false]);
      assert.deepEqual(await marksAfter('connect'), [false, false]);
    },
  );
});
