/**
 * What `status` and `service check` say when Kubernetes' own objects or settings make clients fail.
 * The speaker n3 runs the latest release, and must show the same findings as the other members.
 */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { ConnectedStatus } from '../../../src/cluster/kubernetes.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { until } from '../harness/clock.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import { type Host, launcher } from '../harness/host.ts';
import { addNode, startKubeProxy } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { buildRelease, latestRelease } from '../harness/released-build.ts';

const services = '/api/v1/namespaces/default/services';
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const local = { externalTrafficPolicy: 'Local' };
const web = '10.77.0.210';

let lab: Lab;
let cluster: ProxiedCluster;
let released: string;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  released = await buildRelease(latestRelease);
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  // A cluster that this version has created can have a format that the release does not know.
  for (const host of [n1, n3]) host.program = released;
  await shell(n1, `ip route replace default via ${lab.client.address}`);
  cluster = await ProxiedCluster.form({ ...lab, vips: [] });
  await restartWith(n1, launcher);
  await cluster.addNodes();
  await cluster.expose('web', [2], { spec: local, annotations: { 'holdfast/addresses': web } });
  await cluster.served(['web']);
});
after(() => lab?.close());

/** Replaces the IPv4 endpoints of `web` by the pods with these numbers, on Nodes of these names. */
async function setPods(nodes: Readonly<Record<number, string>>): Promise<void> {
  const endpoints = Object.entries(nodes).map(([at, nodeName]) => {
    return { addresses: [`10.244.${at}.2`], nodeName };
  });
  await cluster.api.call('PATCH', `${slices}/web-4`, { endpoints });
}

async function restartWith(host: Host, program: string): Promise<void> {
  await host.stopAgent();
  host.program = program;
  await host.startAgent();
}

async function restartProxy(host: Host, flags: readonly string[]): Promise<void> {
  await cluster.proxies.get(host)?.stop();
  cluster.proxies.set(host, startKubeProxy(cluster.api, host, ['--proxy-mode=iptables', ...flags]));
}

async function failedOf20(): Promise<number> {
  const replies = await Promise.all(
    Array.from({ length: 20 }, () => cluster.get(web, lab.client, 2)),
  );
  return replies.filter((it) => it === null).length;
}

const untilAllServed = () =>
  until(async () => (await failedOf20()) === 0, { what: '20 connections to succeed' });

test("kube-proxy's pod range includes the LAN", async (t) => {
  t.after(async () => {
    await setPods({ 2: 'n2' });
    await restartProxy(n2, []);
  });
  const code = 'kube-proxy-pod-range';
  const overlap = /^n2: .*10\.0\.0\.0\/8 includes 10\.77\.0\.0\/24 on eth0/;
  const wide = '--cluster-cidr=10.0.0.0/8';
  await restartProxy(n2, [wide]);
  await untilFinding(cluster.members, 'healthy', code, overlap);
  await untilAllServed();

  // n4 runs no member.
  for (const other of [3, 4]) {
    await setPods({ 2: 'n2' });
    await untilFinding([n1], 'healthy', code, overlap);
    await setPods({ 2: 'n2', [other]: `n${other}` });
    // With a pod on n3 too, the Service probe could move the VIP there.
    if (other === 3) await n1.must(['member', 'drain', 'n3']);
    await untilFinding(cluster.members, 'degraded', code, /affects Service VIP 10\.77\.0\.210;/);
    await until(async () => (await failedOf20()) > 0, { what: 'a connection to fail' });
    const { firstFailure, steps } = await cluster.check('web');
    assert.match(`${firstFailure?.step} ${firstFailure?.message}`, /^service-proxy .*pod range/);
    assert.match(`${firstFailure?.hint}`, /clusterCIDR.*InterfaceNamePrefix/);
    assert.doesNotMatch(JSON.stringify(steps), /(test each|check the) pod/);
  }
  await n1.must(['member', 'undrain', 'n3']);

  // An older leader passes the finding on.
  for (const program of [released, launcher]) {
    await restartWith(n1, program);
    await untilFinding(cluster.members, 'degraded', code, overlap);
  }

  const byInterface = [
    '--detect-local-mode=InterfaceNamePrefix',
    '--pod-interface-name-prefix=pod',
  ];
  for (const remedy of [[wide, ...byInterface], ['--cluster-cidr=10.244.0.0/16']]) {
    await restartProxy(n2, [wide]);
    await untilFinding([n2], 'degraded', code, overlap);
    await restartProxy(n2, remedy);
    await untilAllServed();
    await untilCleared(cluster.members, code);
  }
});

test('a host registers under a new name', async (t) => {
  const { api } = cluster;
  t.after(async () => {
    await api.call('DELETE', '/api/v1/nodes/renamed');
    await setReady('n2', 'True');
    await setPods({ 2: 'n2' });
    await restartProxy(n2, []);
  });
  const setReady = (name: string, status: string) =>
    api.call('PATCH', `/api/v1/nodes/${name}/status`, {
      status: { conditions: [{ type: 'Ready', status }] },
    });
  await addNode(api, { ...n2, name: 'renamed' } as Host);
  await setReady('renamed', 'True');
  await restartProxy(n2, ['--hostname-override=renamed']);
  await setPods({ 2: 'renamed' });
  const bothNodes = /member n2 matches the Nodes n2, renamed.*kubectl delete node/;
  await untilFinding(cluster.members, 'degraded', 'node-ambiguous', bothNodes);

  await setReady('n2', 'Unknown');
  await untilAllServed();
  await cluster.api.call('DELETE', `${slices}/web-6`);
  await untilCleared(cluster.members, 'node-ambiguous');
});

test('a Service grows past 1,024 ports', async (t) => {
  t.after(() => cluster.remove('many'));
  const vip = '10.77.0.211';
  const setPorts = (length: number) => {
    const added = Array.from({ length }, (_, at) => {
      return { name: `p${at}`, protocol: 'UDP', port: 30_000 + at };
    });
    const ports = [...added, { name: 'http', port: 80 }];
    return cluster.api.call('PATCH', `${services}/many`, { spec: { ports } });
  };
  const isServed = async (): Promise<boolean> => (await cluster.get(vip)) !== null;
  await cluster.expose('many', [2], { annotations: { 'holdfast/addresses': vip } });
  await cluster.served(['many']);

  await setPorts(1_030);
  await until(async () => !(await isServed()), { what: 'port 80 to close' });
  const closed = /default\/many .*closed: 80\/tcp, 31024-31029\/udp/;
  await untilFinding(cluster.members, 'degraded', 'service-ports-closed', closed);
  const { firstFailure } = await cluster.check('many');
  assert.match(`${firstFailure?.message}`, /closed: 80\/tcp, 31024-31029\/udp$/);
  assert.match(`${firstFailure?.hint}`, /another Service/);

  await setPorts(1_023);
  await until(isServed, { what: 'port 80 to open' });
  await untilCleared(cluster.members, 'service-ports-closed');
});

test('the CRDs have been deleted', async () => {
  const { api } = cluster;
  const createPool = () =>
    api.call('POST', '/apis/holdfast.io/v1/addresspools', {
      apiVersion: 'holdfast.io/v1',
      kind: 'AddressPool',
      metadata: { name: 'own' },
      spec: { addresses: ['10.77.0.230/32'], autoAssign: false },
    });
  const untilCreated = () => until(() => createPool().catch(() => false), { what: 'a pool' });
  await n1.must([
    'kubernetes',
    'connect',
    '--no-discovery',
    '--crds',
    '--kubeconfig',
    api.kubeconfig,
  ]);
  await untilCreated();
  await cluster.expose('pooled', [2], {
    spec: { ipFamilyPolicy: 'SingleStack' },
    annotations: { 'holdfast/pool': 'own' },
  });
  await until(async () => (await cluster.get('10.77.0.230')) !== null, { what: 'a reply' });

  const crds = '/apis/apiextensions.k8s.io/v1/customresourcedefinitions';
  await api.call('DELETE', `${crds}/addresspools.holdfast.io`);
  const pattern = /the CRD addresspools\.holdfast\.io is missing.*`holdfast (.+) \| kubectl (.+)`/;
  const [status] = await untilFinding(cluster.members, 'degraded', 'controller-failing', pattern);
  assert.notEqual(await cluster.get('10.77.0.230'), null);

  const [, print, apply] =
    /`holdfast ([^`]+) \| kubectl ([^`]+)`/.exec(`${status?.warnings}`) ?? [];
  const flags = `--kubeconfig=${api.kubeconfig} --cache-dir=${lab.directory}/kubectl`;
  await shell(n1, `${launcher} ${print} | ${binary('kubectl')} ${flags} ${apply}`);
  await untilCreated();
  await untilCleared(cluster.members, 'controller-failing');
});

test('the controller leaves the kubernetes Service for an API server', async () => {
  const direct = `https://${lab.client.address}:6443`;
  const kubeconfig = join(n1.directory, 'through-service.conf');
  const text = readFileSync(cluster.api.kubeconfig, 'utf8');
  writeFileSync(kubeconfig, text.replace(direct, 'https://10.96.0.1:443'), { mode: 0o600 });
  await n1.must(['kubernetes', 'disconnect', '--yes']);
  await n1.must(['kubernetes', 'connect', '--no-discovery', '--kubeconfig', kubeconfig]);
  let seen: unknown;
  const errors = new Set<string | null>();
  const isDirect = async (): Promise<boolean> => {
    const { controller } = (await n1.json(['kubernetes', 'status'])) as ConnectedStatus;
    seen = controller;
    errors.add(controller.error);
    return controller.server === direct;
  };
  await until(isDirect, { everyMs: 500, what: direct, saw: () => JSON.stringify(seen) });
  assert.deepEqual([...errors], [null]);
});
