/** Clusters with policies: a NetworkPolicy that excludes the hosts, and webhooks that hang. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { untilStatus } from '../harness/service.ts';

let lab: Lab;
let cluster: ProxiedCluster;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await ProxiedCluster.form(lab);
  await cluster.addNodes();
});
after(() => lab[Symbol.asyncDispose]());

test("a policy that rejects probes through the pod's node affects no other Service", async (t) => {
  const [n1, n2] = [lab.host('n1'), lab.host('n2')];
  const spec = { ipFamilyPolicy: 'SingleStack' };
  await cluster.expose('cluster', [2], { spec });
  await cluster.expose('local', [2], { spec: { ...spec, externalTrafficPolicy: 'Local' } });
  // As with flannel, what another node has masqueraded is admitted. Only what n2 itself has
  // translated still has the prober's address when the policy sees it.
  await shell(
    n2,
    `nft 'table ip isolation { chain pods { type filter hook forward priority 0
      ip daddr 10.244.2.2 ct status dnat ip saddr != ${lab.client.address} drop; }; }'`,
  );
  const { verdict, warnings, services } = await untilStatus(
    n1,
    'both findings',
    ({ services }) =>
      services?.silent?.length === 1 &&
      services.impaired?.some(({ reason }) => /probes/.test(reason)) === true,
  );
  t.diagnostic(`${verdict}: ${warnings.join('\n')}`);
  await untilStatus(n1, 'HEALTHY', (it) => it.verdict === 'healthy');
  assert.match(JSON.stringify(services?.impaired), /NetworkPolicy/);
  const vips = await cluster.vips('cluster', 'local');
  assert.deepEqual(
    vips.map(({ state }) => state),
    ['held', 'held'],
  );
  for (const { address } of vips)
    await until(async () => (await cluster.get(address)) !== null, { what: address });
});

test('a status is written although two webhooks hang and fail open', async () => {
  const { api } = cluster;
  const services = '/api/v1/namespaces/default/services';
  const server = "require('net').createServer((it) => it.on('error', () => {})).listen(9443)";
  lab.client.spawn([process.execPath, '-e', server], { log: 'webhook' });
  await until(async () => /:9443/.test(await shell(lab.client, 'ss -ltn')), { what: 'the server' });
  const rule = { apiGroups: [''], apiVersions: ['v1'], operations: ['UPDATE'] };
  await api.call('POST', '/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations', {
    metadata: { name: 'hanging' },
    webhooks: ['first', 'second'].map((name) => ({
      name: `${name}.lab.invalid`,
      clientConfig: { url: 'https://127.0.0.1:9443/' },
      rules: [{ ...rule, resources: ['services/status'] }],
      failurePolicy: 'Ignore',
      sideEffects: 'None',
      admissionReviewVersions: ['v1'],
    })),
  });
  await api.createService('slow');
  await until(async () => /:9443/.test(await shell(lab.client, 'ss -tn')), { what: 'a review' });
  await until(
    async () =>
      (await api.call<V1Service>('GET', `${services}/slow`)).status?.loadBalancer?.ingress,
    { everyMs: 500, what: 'an address' },
  );
});
