/** Services keep their addresses while the members are upgraded, one at a time. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { defined } from '../../../src/base/assert.ts';
import { until } from '../harness/clock.ts';
import { Cluster } from '../harness/cluster.ts';
import { type Host, launcher } from '../harness/host.ts';
import { KubeApi } from '../harness/kube-api.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { buildRelease, releases } from '../harness/released-build.ts';
import { untilHealthy, untilStatus, untilWarning } from '../harness/service.ts';
import { serveOnEachHost, untilAnswered } from '../harness/service-cluster.ts';

const pools = '/apis/holdfast.io/v1/addresspools';
const services = '/api/v1/namespaces/default/services';
const vip = (host: number): string => `10.77.0.${host}`;

function build(version: string): Promise<string> {
  const release = releases.find((it) => it.version === version);
  return buildRelease(defined(release, 'the release'));
}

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

test('leaders of both versions allocate, and the last upgrade turns retention on', async () => {
  await using lab = await createLab({ hosts: 3, ipv6: true, program: await build('0.13.0') });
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
  assert.equal(await reservesAddress(), false);

  await elect(n3);
  await api.createService('late');
  await has('late', 202);

  await upgrade(n1);
  await upgrade(n3);
  await until(reservesAddress, { what: 'the new state format' });
  await api.call('PATCH', `${pools}/main`, { spec: { addresses: [`${vip(201)}-${vip(210)}`] } });
  await untilWarning(n1, /no longer offers 10.77.0.200 of default\/first/);
  for (const name of ['first', 'second']) await has(name, 200);
  assert.match(await n3.must(['pool', 'release', vip(200), '--yes']), /2 Services/);
  for (const name of ['first', 'second']) await has(name, 203);
});

test('an upgrade from 0.14.0 ends its long reservations, and renumbers its slips', async () => {
  await using lab = await createLab({ hosts: 3, ipv6: true, program: await build('0.14.0') });
  const [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  const { api, has, elect, upgrade } = await formSite(lab);
  await api.call('POST', pools, {
    apiVersion: 'holdfast.io/v1',
    kind: 'AddressPool',
    metadata: { name: 'slip' },
    spec: { addresses: ['10.79.0.220-10.79.0.229'], interface: 'eth0' },
  });
  await api.createService('stuck', {}, { 'holdfast/pool': 'slip' });
  await api.createService('kept', { loadBalancerIP: vip(200) });
  await api.createService('old', { loadBalancerIP: vip(205) });
  await has('kept', 200);
  await has('old', 205);
  await untilStatus(n1, 'three VIPs', (it) => it.services?.states.held === 3);
  await api.call('PATCH', `${pools}/slip`, { spec: { addresses: [`${vip(220)}-${vip(229)}`] } });
  await api.call('PATCH', `${pools}/main`, { spec: { addresses: [`${vip(201)}-${vip(210)}`] } });
  await api.call('DELETE', `${services}/old`);
  await api.call('POST', '/api/v1/namespaces', { metadata: { name: 'next' } });
  await api.call('POST', '/api/v1/namespaces/next/services', {
    metadata: { name: 'new' },
    spec: { type: 'LoadBalancer', loadBalancerIP: vip(205), ports: [{ port: 80 }] },
  });
  await untilWarning(n1, /no longer offers 10.79.0.220/);
  await untilWarning(n1, /10.77.0.205 is reserved/);

  // The verdict may be DEGRADED until n2 leads, because n2 reports the slip if it holds that VIP.
  await n2.stopAgent();
  n2.program = launcher;
  await n2.startAgent();
  await elect(n2);
  await untilAnswered(lab, [vip(205)], /^n\d$/);
  await elect(n3);
  await has('kept', 200);
  await elect(n2);

  await upgrade(n1);
  await upgrade(n3);
  await has('stuck', 220);
  await has('kept', 200);
});
