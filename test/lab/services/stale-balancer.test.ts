/** What a load balancer leaves behind affects only its own Service, and its return is noticed. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { V1Service } from '@kubernetes/client-node';
import { defined } from '../../../src/base/assert.ts';
import { binary } from '../../kubernetes/binaries.ts';
import { until } from '../harness/clock.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { startMetalLb } from '../harness/metallb.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';

const services = '/api/v1/namespaces/default/services';
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const spec = { ipFamilyPolicy: 'SingleStack' };
const elsewhere = '192.0.2.7';

let lab: Lab;
let cluster: ProxiedCluster;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  cluster = await ProxiedCluster.form(lab);
  await cluster.addNodes();
});
after(() => lab[Symbol.asyncDispose]());

function writeStatus(name: string, manager: string, ip: string): Promise<unknown> {
  return cluster.api.call('PATCH', `${services}/${name}/status?fieldManager=${manager}`, {
    status: { loadBalancer: { ingress: [{ ip }] } },
  });
}

function annotate(name: string, annotations: object): Promise<unknown> {
  return cluster.api.call('PATCH', `${services}/${name}`, { metadata: { annotations } });
}

/** Creates a Service that already has this status when Holdfast first manages it. */
async function inherit(name: string, manager: string, ip: string, annotations = {}): Promise<void> {
  await cluster.expose(name, [4], {
    spec,
    annotations: { ...annotations, 'holdfast/ignore': 'true' },
  });
  await writeStatus(name, manager, ip);
  await annotate(name, { 'holdfast/ignore': null });
}

/** The address in its status, once that is its VIP and a client gets a reply. */
function served(name: string): Promise<string> {
  let service: V1Service;
  return until(
    async () => {
      service = await cluster.api.call<V1Service>('GET', `${services}/${name}`);
      const ip = service.status?.loadBalancer?.ingress?.[0]?.ip;
      if (ip === undefined || (await cluster.vips(name))[0]?.address !== ip) return false;
      return (await cluster.get(ip)) !== null && ip;
    },
    { everyMs: 500, what: `a reply from ${name}`, saw: () => service.status },
  );
}

function printed(host: string, command: string, pattern: RegExp): Promise<string> {
  let stdout = '';
  return until(
    async () => {
      ({ stdout } = await lab.host(host).cli(command.split(' ')));
      return pattern.exec(stdout.replaceAll(/\s+/g, ' '))?.[0];
    },
    { everyMs: 1_000, what: `${pattern}`, saw: () => stdout },
  );
}

test('a printer with an address of MetalLB closes no pool, and its Service can leave', async (t) => {
  t.after(() => cluster.remove('old'));
  await shell(lab.host('n4'), 'ip addr add 10.77.0.220/32 dev eth0');
  const mac = (await shell(lab.host('n4'), 'cat /sys/class/net/eth0/address')).trim();
  await inherit('old', 'controller', '10.77.0.220', { 'metallb.io/ip-allocated-from-pool': 'p' });
  await untilFinding(cluster.members, 'healthy', 'service-pending', new RegExp(mac));
  const status = await lab.host('n1').must(['status']);
  assert.doesNotMatch(status, /served by MetalLB/);
  await cluster.expose('first', [4], { spec });
  await annotate('old', { 'holdfast/addresses': '10.77.0.219' });
  await served('first');
  assert.equal(await served('old'), '10.77.0.219');
});

test('an address that kube-vip has left on a node is named, and closes no pool', async (t) => {
  t.after(() => cluster.remove('left', 'starting'));
  await shell(lab.host('n2'), 'ip addr add 10.77.0.218/32 dev eth0');
  await inherit('left', 'kube-vip', '10.77.0.218');
  await untilFinding(cluster.members, 'healthy', 'other-load-balancer', /kube-vip on n2/);
  await cluster.expose('starting', [], { spec });
  await cluster.expose('second', [4], { spec });
  const command = /ip address del [^`]+/;
  await printed('n1', 'kubernetes status', command);
  await printed('n2', 'doctor', command);
  await served('second');
  // kube-vip would serve this Service once its pod is ready, so that begins its head start.
  assert.deepEqual(await cluster.vips('starting'), []);
  await printed('n1', 'status', /starting.*first ready endpoint/);
  await cluster.api.call('PATCH', `${slices}/starting-4`, {
    endpoints: [{ addresses: ['10.244.4.2'], nodeName: 'n4' }],
  });
  await served('starting');
  await shell(lab.host('n2'), await printed('n3', 'status', command));
  assert.equal(await served('left'), '10.77.0.218');
  await untilCleared(cluster.members, 'service-address-on-host');
});

test("another site's status is pending, and the printed command takes it over", async () => {
  await inherit('restored', 'velero', elsewhere);
  await untilFinding(cluster.members, 'healthy', 'service-pending', /is in no pool/);
  const args = await printed('n1', 'status', /(?<=`kubectl )-n default [^`]+/);
  await shell(lab.client, `${binary('kubectl')} --kubeconfig ${cluster.api.kubeconfig} ${args}`);
  await served('restored');
});

test('a status that is written once costs no working address', async () => {
  await cluster.expose('classed', [4], { spec: { ...spec, loadBalancerClass: 'holdfast' } });
  await cluster.expose('plain', [4], { spec });
  for (const name of ['classed', 'plain']) {
    const address = await served(name);
    await writeStatus(name, 'cloud', elsewhere);
    assert.equal(await served(name), address);
  }
  await writeStatus('plain', 'cloud', elsewhere);
  await untilFinding(cluster.members, 'healthy', 'service-pending', /plain.*cloud put it/);
  await cluster.remove('plain');
});

test("a speaker that returns on a member's host makes the status DEGRADED", async () => {
  await cluster.expose('web', [4]);
  const vips = await cluster.served(['web']);
  const { kubeconfig } = cluster.api;
  const free = new Set(cluster.members);
  const speakers = vips.map(({ address, holder }) => {
    const host = defined(
      [...free].find(({ name }) => name !== holder),
      'another member',
    );
    free.delete(host);
    const child = startMetalLb(host, { kubeconfig, role: 'speaker', addresses: [address] });
    return { child, pattern: new RegExp(`program on ${host.name} .*${address}.*; stop`) };
  });
  for (const { pattern } of speakers)
    await untilFinding(cluster.members, 'degraded', 'service-vip-answered-twice', pattern);
  await printed('n1', 'service check web', /FAIL .*another program on/);
  for (const { child } of speakers) await child.stop();
  await untilCleared(cluster.members, 'service-vip-answered-twice');
});
