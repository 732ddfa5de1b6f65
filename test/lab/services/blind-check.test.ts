/** A real API server that refuses anonymous requests, as those of k3s, RKE2 and k0s do. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { untilHealthy, untilStatus, untilWarning } from '../harness/service.ts';
import { changeSpec } from '../harness/spec.ts';

test('the verdict is DEGRADED only while the check cannot see readiness', async (t) => {
  await using lab = await createLab({ hosts: 2 });
  const n1 = lab.host('n1');
  const cluster = await Cluster.form(lab, { members: 1 });
  // A witness never gets the token of the health check, and must not miss it.
  await cluster.join(lab.host('n2'), n1, ['--role', 'witness']);
  const blind = /cannot see the readiness of n1.*`holdfast (.+)`/;
  const setCheck = (healthCheck: object) =>
    changeSpec({ lab, cluster }, ({ frontends }) => {
      for (const frontend of frontends as object[]) Object.assign(frontend, { healthCheck });
    });

  await t.test('not before Kubernetes exists', async () => {
    await untilStatus(n1, 'WAITING', (it) => it.verdict === 'healthy' && it.waitingFor !== null);
  });

  const api = await KubeApi.start(n1, 6443, ['--anonymous-auth=false']);

  await t.test('not with a TCP check that the operator has chosen', async () => {
    await untilWarning(n1, blind);
    await setCheck({ type: 'tcp' });
    await untilHealthy([n1]);
  });

  await t.test('with the default check, until the command in the finding has run', async () => {
    await setCheck({ type: 'https' });
    const { verdict, warnings } = await untilWarning(n1, blind);
    assert.equal(verdict, 'degraded');
    const [, command = ''] = blind.exec(warnings.join('\n')) ?? [];
    await n1.must([...command.split(' '), '--kubeconfig', api.kubeconfig]);
    await untilHealthy(lab.hosts);
    assert.doesNotMatch(await n1.must(['status']), blind);
  });
});
