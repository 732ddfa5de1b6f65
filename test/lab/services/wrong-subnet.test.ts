/** An AddressPool whose range lies in none of the hosts' subnets, because of a typing error. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab } from '../harness/lab.ts';
import { untilWarning } from '../harness/service.ts';
import { SERVICE_PORT, serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';
import { Traffic } from '../harness/traffic.ts';

const pools = '/apis/holdfast.io/v1/addresspools';

test('a range in the wrong subnet', async (t) => {
  await using lab = await createLab({ hosts: 3, ipv6: true });
  const n1 = lab.host('n1');
  const [api] = await Promise.all([KubeApi.start(lab.client), serveOnEachHost(lab)]);
  await Cluster.form(lab);
  const flags = ['--no-discovery', '--crds', '--kubeconfig', api.kubeconfig];
  await n1.must(['kubernetes', 'connect', ...flags]);

  /** Creates a pool, and a Service that has its name and uses it. */
  const create = async (name: string, range: string): Promise<void> => {
    await api.call('POST', pools, {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      metadata: { name },
      spec: { addresses: [range] },
    });
    await api.createService(name, {}, { 'holdfast/pool': name });
  };
  const edit = (name: string, range: string): Promise<unknown> =>
    api.call('PATCH', `${pools}/${name}`, { spec: { addresses: [range] } });
  const has = async (name: string, address: string): Promise<void> => {
    let seen: string | undefined;
    const matches = async (): Promise<boolean> => {
      const path = `/api/v1/namespaces/default/services/${name}`;
      seen = (await api.call<V1Service>('GET', path)).status?.loadBalancer?.ingress?.[0]?.ip;
      return seen === address;
    };
    await until(matches, { everyMs: 200, what: `${name} at ${address}`, saw: () => seen });
  };

  await t.test('is left by its Services once it is corrected', async () => {
    await create('new', '10.78.0.200-10.78.0.209');
    await has('new', '10.78.0.200');
    await untilWarning(n1, /no interface has a subnet with 10.78.0.200/);
    await edit('new', '10.77.0.200-10.77.0.209');
    await has('new', '10.77.0.200');
    await untilAnswered(lab, ['10.77.0.200'], /^n\d$/);
  });

  await t.test('takes no working address down', async () => {
    const address = '10.77.0.210';
    await create('old', '10.77.0.210-10.77.0.219');
    await untilAnswered(lab, [address], /^n\d$/);
    const target = { address, port: SERVICE_PORT, everyMs: 50 };
    await using traffic = await Traffic.start(lab.client, target);
    await edit('old', '10.78.0.210-10.78.0.219');
    await untilWarning(n1, /no longer offers 10.77.0.210/);
    await api.createService('later', {}, { 'holdfast/pool': 'old' });
    await untilWarning(n1, /no interface has a subnet with 10.78.0.210/);
    assert.deepEqual((await traffic.stop()).failures, []);

    // Another member can still take the address over.
    for (const { name } of [n1, lab.host('n2')]) await n1.must(['member', 'drain', name]);
    await untilAnswered(lab, [address], /^n3$/);
    await n1.must(['member', 'undrain', 'n1']);
    await n1.must(['member', 'drain', 'n3']);
    await untilAnswered(lab, [address], /^n1$/);
    await has('old', address);
  });
});
