/** Services keep their addresses while the members are upgraded, one at a time. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { type Host, launcher } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { buildRelease, latestRelease } from '../harness/released-build.ts';
import { untilHealthy, untilWarning } from '../harness/service.ts';
import { serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';

const pools = '/apis/holdfast.io/v1/addresspools';
const services = '/api/v1/namespaces/default/services';
const vip = (host: number): string => `10.77.0.${host}`;

interface Site {
  readonly api: KubeApi;
  /** Waits until the Service has this address, and a client reaches it. */
  readonly has: (name: string, host: number) => Promise<void>;
  readonly elect: (host: Host) => Promise<unknown>;
  readonly upgrade: (host: Host) => Promise<void>;
}

/** Forms a cluster with the AddressPool `main`. */
async function formSite(lab: Lab): Promise<Site> {
  const n1 = lab.host('n1');
  const [api] = await Promise.all([KubeApi.start(lab.client), serveOnEachHost(lab)]);
  await Cluster.form(lab);
  await n1.must([
    'kubernetes',
    'connect',
    '--no-discovery',
    '--crds',
    '--kubeconfig',
    api.kubeconfig,
  ]);
  await api.call('POST', pools, {
    apiVersion: 'holdfast.io/v1',
    kind: 'AddressPool',
    metadata: { name: 'main' },
    spec: { addresses: [`${vip(200)}-${vip(210)}`] },
  });

  const has = async (name: string, host: number): Promise<void> => {
    let seen: string | undefined;
    const matches = async (): Promise<boolean> => {
      const { status } = await api.call<V1Service>('GET', `${services}/${name}`);
      seen = status?.loadBalancer?.ingress?.[0]?.ip;
      return seen === vip(host);
    };
    await until(matches, { everyMs: 200, what: `${name} at ${vip(host)}`, saw: () => seen });
    await untilAnswered(lab, [vip(host)], /^n\d$/);
  };
  /** A member that has just started is not eligible yet. */
  const elect = ({ name }: Host): Promise<unknown> =>
    until(async () => (await n1.cli(['transfer', name])).code === 0, {
      everyMs: 1_000,
      what: `${name} to lead`,
    });
  const upgrade = async (host: Host): Promise<void> => {
    await host.stopAgent();
    host.program = launcher;
    await host.startAgent();
    await untilHealthy(lab.hosts);
  };

  return { api, has, elect, upgrade };
}

test('leaders of both versions allocate, reserve and retain addresses', async () => {
  await using lab = await createLab({
    hosts: 3,
    ipv6: true,
    program: await buildRelease(latestRelease),
  });
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const { api, has, elect, upgrade } = await formSite(lab);
  const share = async (name: string, port: number): Promise<void> => {
    await api.createService(name, { ports: [{ port }] }, { 'holdfast/sharing-key': 'k' });
    await has(name, 200);
  };
  /** Deletes a Service and creates it again. Returns whether its address was reserved meanwhile. */
  const reservesAddress = async (): Promise<boolean> => {
    await api.call('DELETE', `${services}/gone`);
    await untilAnswered(lab, [vip(201)], /^$/);
    const { code } = await n2.cli(['pool', 'release', vip(201)]);
    await api.createService('gone');
    await has('gone', 201);
    return code === 0;
  };

  await share('first', 80);
  await api.createService('gone');
  await has('gone', 201);

  await upgrade(n2);
  await elect(n2);
  await share('second', 81);
  assert.equal(await reservesAddress(), true);

  await elect(n3);
  await api.createService('late');
  await has('late', 202);

  await upgrade(n1);
  await upgrade(n3);
  await api.call('PATCH', `${pools}/main`, { spec: { addresses: [`${vip(201)}-${vip(210)}`] } });
  await untilWarning(n1, /no longer offers 10.77.0.200 of default\/first/);
  for (const name of ['first', 'second']) await has(name, 200);
  assert.match(await n3.must(['pool', 'release', vip(200), '--yes']), /2 Services/);
  for (const name of ['first', 'second']) await has(name, 203);
});
