/** What `kubernetes connect` concludes from the lists of a mock API server. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempDisposable, writeFile } from 'node:fs/promises';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { surveyCluster } from '../../../src/cli/kubernetes/survey.ts';
import { certificateFor } from '../lb/certificates.ts';

type Lists = Readonly<Record<string, readonly object[]>>;

const { cert, key } = certificateFor('api', 'IP:127.0.0.1');

/** @param lists the objects by resource, such as `services` */
async function competitorsAmong(t: TestContext, lists: Lists): Promise<string> {
  const listener = createServer({ cert, key }, ({ url = '' }, response) => {
    const items = lists[/\w+(?=\?)/.exec(url)?.[0] ?? ''] ?? [];
    response.end(JSON.stringify({ metadata: { resourceVersion: '1' }, items }));
  });
  t.after(() => listener.close().closeAllConnections());
  await once(listener.listen(0, '127.0.0.1'), 'listening');
  const server = `https://127.0.0.1:${(listener.address() as AddressInfo).port}`;
  const kubeconfig = {
    'current-context': 'admin',
    contexts: [{ name: 'admin', context: { cluster: 'prod', user: 'admin' } }],
    clusters: [{ name: 'prod', cluster: { server, 'certificate-authority-data': btoa(cert) } }],
    users: [{ name: 'admin', user: { token: 'token' } }],
  };
  await using directory = await mkdtempDisposable(join(tmpdir(), 'holdfast-survey-'));
  const file = join(directory.path, 'admin.conf');
  await writeFile(file, JSON.stringify(kubeconfig));
  const { competitors } = await surveyCluster(file);
  return competitors.map(({ name }) => name).join();
}

test("ServiceLB's leftover account does not count beside a Service that it ignores", async (t) => {
  const named = (name: string, spec = {}): object => ({ metadata: { name, uid: name }, spec });
  const withAccount = (lists: Lists): Promise<string> =>
    competitorsAmong(t, { serviceaccounts: [named('svclb')], ...lists });
  const web = named('web', { type: 'LoadBalancer' });
  const unrelated = [
    named('dns', { type: 'ClusterIP' }),
    named('own', { type: 'LoadBalancer', loadBalancerClass: 'holdfast' }),
  ];

  assert.equal(await withAccount({ services: unrelated }), 'ServiceLB');
  assert.equal(
    await withAccount({ services: [web], daemonsets: [named('svclb-web')] }),
    'ServiceLB',
  );
  assert.equal(await withAccount({ services: [web], daemonsets: [named('flannel')] }), '');
});
