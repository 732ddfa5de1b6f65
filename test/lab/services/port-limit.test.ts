/** Whether a Service with more than 1,024 ports is a fault depends on the members' settings. */
import assert from 'node:assert/strict';
import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { lasting, until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { SERVICE_PORT, serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';

const vip = '10.77.0.200';

test('ports count as closed until the last member has `filterServicePorts: false`', async () => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const [api] = await Promise.all([KubeApi.start(lab.client), serveOnEachHost(lab)]);
  const cluster = await Cluster.form(lab);
  await n1.must(['pool', 'add', 'main', vip]);
  await n1.must(['kubernetes', 'connect', '--no-discovery', '--kubeconfig', api.kubeconfig]);
  await api.createService('many');
  await untilAnswered(lab, [vip], /^n\d$/);
  const stopFiltering = async (host: Host): Promise<void> => {
    appendFileSync(join(host.dataDir, 'agent.yaml'), 'filterServicePorts: false\n');
    await host.stopAgent();
    await host.startAgent();
    await cluster.settled();
  };
  for (const host of [n1, n2]) await stopFiltering(host);

  const added = Array.from({ length: 1_030 }, (_, at) => ({ name: `p${at}`, port: 30_000 + at }));
  const ports = [...added, { name: 'http', port: SERVICE_PORT }];
  await api.call('PATCH', '/api/v1/namespaces/default/services/many', { spec: { ports } });
  await untilFinding(lab.hosts, 'degraded', 'service-ports-closed', /closed: 80\/tcp/);

  await stopFiltering(n3);
  const isServed = async (): Promise<boolean> =>
    (await lab.client.fetch(`line://${vip}:${SERVICE_PORT}/whoami`)).error === null;
  await until(isServed, { what: 'the last port to open' });
  // A new leader shows no finding either, until its controller has seen the Service.
  const isSeen = async (): Promise<boolean> =>
    (await n1.cli(['kubernetes', 'status'])).stdout.includes('default/many');
  await until(isSeen, { everyMs: 250, what: 'the controller to report the Service' });
  await lasting(6_000);
  await untilCleared(lab.hosts, 'service-ports-closed');
  const { stdout } = await n1.cli(['service', 'check', 'default/many']);
  assert.match(stdout, /address/);
  assert.doesNotMatch(stdout, /closed/);
});
