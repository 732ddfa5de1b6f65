/**
 * What an operator does to Services and Nodes with kubectl, as a client and the Service's status
 * show it. With a real API server and kube-proxy.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { CoreV1EventList, V1Service } from '@kubernetes/client-node';
import { defaultHttpListen } from '../../../src/config/endpoint.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { patienceMs, until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { nodesIn, SAMPLE_PORT, Sampler } from '../harness/sampler.ts';
import { untilAnswered } from '../harness/service-cluster.ts';
import { must } from '../harness/shell.ts';
import { SpreadCluster } from '../harness/spread-cluster.ts';

const services = '/api/v1/namespaces/default/services';
const excluded = 'node.kubernetes.io/exclude-from-external-load-balancers';
const all = 'n2,n3,n4';
const tcp = { ports: [{ name: 'tcp', port: SAMPLE_PORT }] };
const udp = { ports: [{ name: 'udp', port: SAMPLE_PORT, protocol: 'UDP' }] };
const vipsAt = (last: number): [string, string] => [`10.77.0.${last}`, `fd77::${last}`];
const [web, dns] = [vipsAt(230), vipsAt(200)];

let lab: Lab;
let cluster: SpreadCluster;
let client: Sampler;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await SpreadCluster.form(lab);
  client = await Sampler.start(lab.client);
  await cluster.expose('web', web, { spec: tcp });
  await cluster.expose('dns', dns, { spec: udp });
  await client.untilNodes(web, all);
});
after(() => lab?.close());

function kubectl(line: string): Promise<string> {
  const env = ['env', '-i', `HOME=${lab.directory}`, `KUBECONFIG=${cluster.base.api.kubeconfig}`];
  return must(inNamespace(lab.client.namespace, [...env, binary('kubectl'), ...line.split(' ')]));
}

const read = (name: string): Promise<V1Service> =>
  cluster.base.api.call('GET', `${services}/${name}`);

async function addressesOf(name: string): Promise<string[]> {
  return (await read(name)).status?.loadBalancer?.ingress?.flatMap(({ ip }) => ip ?? []) ?? [];
}

/** Waits until the columns of the manual show the pool and the nodes that answer on the wire. */
async function untilShown(name: string, pool: string): Promise<void> {
  const column = (type: string): string =>
    `${type}:.status.conditions[?(@.type=="holdfast.io/${type}")].message`;
  const line = `get service ${name} --no-headers -o custom-columns=`;
  let [shown, expected] = ['', ''];
  await until(
    async () => {
      const holders = new Set<string>();
      for (const vip of await addressesOf(name)) holders.add((await cluster.holderOf(vip)).name);
      const text = await kubectl(`${line}${column('Allocated')},${column('Announced')}`);
      [shown, expected] = [text.trim().replace(/ +/, ' '), `${pool} ${[...holders]}`];
      return shown === expected;
    },
    { everyMs: 200, what: `the columns of ${name}`, saw: () => ({ shown, expected }) },
  );
}

const without = (name: string): string[] => all.split(',').filter((it) => it !== name);

test('a Service shows its pool and holder', async () => {
  await kubectl('wait --for=condition=holdfast.io/Announced service/web service/dns');
  await untilShown('web', 'wide');
  await untilShown('dns', 'main');
});

test('only the holder has the metric for a Service', async () => {
  const holder = await cluster.holderOf(dns[0]);
  for (const host of lab.hosts) {
    const { body } = await host.fetch(`http://${defaultHttpListen}/metrics`);
    const labels = `service="default/dns",vip="${dns[0]}",pool="main",node="${host.name}"`;
    assert.equal(body.includes(`holdfast_service_holder{${labels}} 1\n`), host === holder);
  }
});

test('a cordon moves a spread VIP and its share of new connections, and fails none', async () => {
  await using traffic = await ServiceTraffic.start(lab, web, { silenceTimeoutMs: patienceMs });
  const { name } = await cluster.holderOf(web[0]);
  await kubectl(`cordon ${name}`);
  await untilAnswered(lab, web, new RegExp(`^(?:${without(name).join('|')})$`));
  await client.untilNodes(web, without(name).join());
  await untilShown('web', 'wide');
  await kubectl(`uncordon ${name}`);
  await client.untilNodes(web, all);
  await traffic.settled();
  for (const vip of web) assert.deepEqual(harm(await traffic.report(vip)), {});
});

test('a UDP VIP stays on a cordoned node, and leaves a labeled one', async () => {
  const [vip] = dns;
  const { name } = await cluster.holderOf(vip);
  const server = async (): Promise<string> =>
    nodesIn(await client.replies(vip, { protocol: 'udp', sources: [null], timeoutMs: 1_000 }));
  await until(async () => (await server()) === name, { what: `a reply from ${name}` });
  await kubectl(`cordon ${name}`);
  await client.untilNodes(web, without(name).join());
  assert.equal((await cluster.holderOf(vip)).name, name);
  await kubectl(`uncordon ${name}`);
  await kubectl(`label node ${name} ${excluded}=`);
  await until(async () => without(name).includes(await server()), { what: 'another server' });
  await untilShown('dns', 'main');
  await kubectl(`label node ${name} ${excluded}-`);
});

test('an ignored Service is not served, and keeps no status of Holdfast', async () => {
  const vips = vipsAt(201);
  await cluster.expose('private', vips, { spec: tcp });
  await client.untilNodes(vips, /^n\d$/);
  await untilShown('private', 'main');
  await kubectl('annotate service private kube-vip.io/ignore=true');
  await untilAnswered(lab, vips, /^$/);
  const isCleared = async (): Promise<boolean> =>
    JSON.stringify((await read('private')).status) === '{"loadBalancer":{}}';
  await until(isCleared, { what: 'an empty status' });
  await kubectl('annotate service private kube-vip.io/ignore-');
  await client.untilNodes(vips, /^n\d$/);
  await untilShown('private', 'main');
  await kubectl('patch service private --patch={"spec":{"type":"ClusterIP"}}');
  await until(isCleared, { what: 'an empty status' });
});

test('a dual-stack Service uses one pool, and an edited Service leaves a shared address', async () => {
  await lab.host('n1').must('pool add four 10.77.0.240/30 --priority 1'.split(' '));
  const annotations = { 'holdfast/sharing-key': 'k', 'holdfast/addresses': '' };
  const selector = { app: 'web' };
  await cluster.expose('older', [], { spec: { ...tcp, selector }, annotations });
  await untilShown('older', 'main');
  await cluster.expose('younger', [], { spec: { ...udp, selector }, annotations });
  await untilShown('younger', 'main');
  const shared = await addressesOf('younger');
  assert.deepEqual([shared.length, await addressesOf('older')], [2, shared]);
  await client.untilNodes(shared, /^n\d$/);

  await using traffic = await ServiceTraffic.start(lab, shared, { silenceTimeoutMs: patienceMs });
  await kubectl('patch service younger --patch={"spec":{"selector":{"app":"other"}}}');
  await until(
    async () => (await addressesOf('younger')).filter((it) => !shared.includes(it)).length === 2,
    { what: 'other addresses' },
  );
  assert.deepEqual(await addressesOf('older'), shared);
  await traffic.served();
  await traffic.settled();
  for (const vip of shared) assert.deepEqual(harm(await traffic.report(vip)), {});
});

test('an unread annotation gets one Event, and a new controller repeats no write', async () => {
  const warnings = async (): Promise<unknown[]> => {
    const path = '/api/v1/events?fieldSelector=reason=UnknownAnnotation';
    return (await cluster.base.api.call<CoreV1EventList>('GET', path)).items.map(
      ({ type, involvedObject, message }) => `${type} ${involvedObject.name}: ${message}`,
    );
  };
  await kubectl('annotate service dns holdfast.io/pool=wide metallb.io/ip-allocated-from-pool=a');
  await until(async () => (await warnings()).length > 0, { what: 'a warning' });
  await untilShown('dns', 'main');
  const { metadata } = await read('dns');

  const { kubeconfig } = cluster.base.api;
  await lab
    .host('n1')
    .must(['kubernetes', 'connect', '--no-discovery', '--kubeconfig', kubeconfig]);
  await cluster.base.api.createService('lost', {}, { 'holdfast/pool': 'missing' });
  await kubectl('wait --for=condition=holdfast.io/Allocated=false service/lost');
  assert.equal((await read('lost')).status?.conditions?.[0]?.reason, 'NoPool');
  assert.equal((await read('dns')).metadata?.resourceVersion, metadata?.resourceVersion);
  assert.deepEqual(await warnings(), [
    'Warning dns: Holdfast does not read the annotation holdfast.io/pool; ' +
      'the nearest valid name is holdfast/pool',
  ]);
});
