/**
 * Egress from a Service VIP, with a real API server and kube-proxy, beside a CNI's masquerading.
 * The lab's client host is the partner, and has no route to the pods.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { until } from '../harness/clock.ts';
import { masquerading } from '../harness/cni-rules.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab, logTails } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { addPodObject } from '../harness/partner.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { must } from '../harness/shell.ts';
import { podOf } from '../harness/spread-cluster.ts';

const inDefault = '/api/v1/namespaces/default';
const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
const vips = ['10.77.0.230', 'fd77::230'];
/** Behind the nodes' default gateway. */
const partner = ['198.51.100.1', '2001:db8:1::1'];
const excepted = ['198.51.100.129', '2001:db8:2::1'];
/** Among the ports that replies use. */
const PORT = 40_000;

/** Replies with the sender's address. A UDP reply is as long as its request. */
const server = `const plain = (address) => address.replace('::ffff:', '');
require('net').createServer((it) => it.on('error', () => {}).end(plain(it.remoteAddress)))
  .listen(${PORT});
for (const host of process.argv.slice(1)) {
  const udp = require('dgram').createSocket(host.includes(':') ? 'udp6' : 'udp4');
  udp.on('message', (data, from) =>
    udp.send(from.address.padEnd(data.length), from.port, from.address));
  udp.bind(${PORT}, host);
}`;
/** Prints each reply, or `none`. UDP is fragmented, and always has the same source port. */
const client = `const [protocol, ...hosts] = process.argv.slice(1);
Promise.all(hosts.map((host) => new Promise((resolve) => {
  setTimeout(resolve, 2500, 'none');
  const done = (data) => resolve(String(data).trim());
  if (protocol === 'tcp')
    return require('net').connect(${PORT}, host).on('data', done).on('error', () => done('none'));
  const ipv6Only = host.includes(':');
  const udp = require('dgram').createSocket({ type: ipv6Only ? 'udp6' : 'udp4', ipv6Only });
  udp.on('message', done)
    .bind(5060, () => setInterval(() => udp.send(Buffer.alloc(3000), ${PORT}, host), 100));
}))).then((all) => { console.log(all.join()); process.exit(); });`;

type Place = Pick<Host, 'namespace'>;

let lab: Lab;
let cluster: ProxiedCluster;
let [n1, n2, n3, n4] = [] as unknown as [Host, Host, Host, Host];

const addressesOf = ({ address, address6 }: Host): string[] => [address, `${address6}`];
const podAddresses = (at: number): string[] => [`10.244.${at}.2`, `fd44:${at}::2`];

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3, n4] = [lab.host('n1'), lab.host('n2'), lab.host('n3'), lab.host('n4')];
  cluster = await ProxiedCluster.form(lab);
  await n1.must(['pool', 'add', 'strict', ...vips, '--on-quorum-loss', 'release']);
  const remote = [...partner, ...excepted];
  await shell(lab.client, remote.map((it) => `ip addr add ${it} dev lo`).join('\n'));
  const gateways = addressesOf(lab.client).map((it) => `ip route replace default via ${it}`);
  for (const host of [n2, n3]) await shell(host, [...gateways, ...masquerading].join('\n'));
  lab.client.spawn([process.execPath, '-e', server, ...partner], { log: 'partner' });
  for (const host of [n2, n3]) host.spawn([process.execPath, '-e', server], { log: 'server' });
  for (const host of [n3, n4]) {
    const argv = inNamespace(podOf(host).namespace, [process.execPath, '-e', server]);
    host.spawn(argv, { log: 'pod-server' });
  }
  await cluster.addNodes();
  // This Node has no address, so only its pod networks identify its pods.
  await cluster.api.call('POST', '/api/v1/nodes', {
    metadata: { name: 'n4' },
    spec: { podCIDRs: ['10.244.4.0/24', 'fd44:4::/64'] },
  });
  for (const at of [2, 3])
    await addPodObject(cluster.api, {
      name: `out-${at}`,
      node: `n${at}`,
      addresses: podAddresses(at),
    });
  await cluster.expose('out', [2], {
    spec: { externalTrafficPolicy: 'Local' },
    annotations: { 'holdfast/addresses': vips.join() },
  });
  await cluster.served(['out']);
});
after(() => lab?.close());

/** The source addresses that the servers at `hosts` see. */
async function seenBy(hosts: readonly string[], from: Place, protocol = 'tcp'): Promise<string[]> {
  const argv = [process.execPath, '-e', client, protocol, ...hosts];
  return (await must(inNamespace(from.namespace, argv))).trim().split(',');
}

async function untilSource(host: Host, expected: string[], protocol = 'tcp'): Promise<void> {
  let seen: string[] = [];
  await until(
    async () => {
      seen = await seenBy(partner, podOf(host), protocol);
      return `${seen}` === `${expected}`;
    },
    { everyMs: 300, what: `${protocol} from ${expected}`, saw: () => `${seen}\n${logTails(lab)}` },
  );
}

async function hasTable(host: Host): Promise<boolean> {
  return (await shell(host, 'nft list tables')).includes('holdfast_egress');
}

async function annotate(annotations: object): Promise<void> {
  await cluster.api.call('PATCH', `${inDefault}/services/out`, { metadata: { annotations } });
}

async function setPods(ready: number, unready: readonly number[] = []): Promise<void> {
  for (const [index, family] of [4, 6].entries()) {
    const endpoints = [ready, ...unready].map((at) => ({
      addresses: [podAddresses(at)[index]],
      nodeName: `n${at}`,
      targetRef: { kind: 'Pod', name: `out-${at}` },
      conditions: { ready: at === ready },
    }));
    await cluster.api.call('PATCH', `${slices}/out-${family}`, { endpoints });
  }
}

test('only with the annotation does a pod connect out from the VIP', async () => {
  await untilSource(n2, addressesOf(n2));
  assert.equal(await hasTable(n2), false);
  await annotate({
    'kube-vip.io/egress': 'true',
    'holdfast/egress-except': '198.51.100.128/25, 198.51.100.128/26, 2001:db8:2::/48',
  });
  await untilSource(n2, vips);
  await untilSource(n2, vips, 'udp');
  assert.deepEqual(await seenBy(partner, n2), addressesOf(n2));
  assert.deepEqual(await seenBy(excepted, podOf(n2)), addressesOf(n2));
  await cluster.served(['out']);
});

test('traffic to pods, nodes and Services keeps the source that it had', async () => {
  const pod = podOf(n2);
  for (const at of [3, 4]) assert.deepEqual(await seenBy(podAddresses(at), pod), podAddresses(2));
  assert.deepEqual(await seenBy(addressesOf(n3), pod), addressesOf(n2));
  await cluster.expose('inner', [3], {
    spec: {
      type: 'ClusterIP',
      allocateLoadBalancerNodePorts: null,
      ports: [{ name: 'http', port: PORT }],
    },
    targetPort: PORT,
  });
  const { spec } = await cluster.api.call<{ spec: { clusterIPs: string[] } }>(
    'GET',
    `${inDefault}/services/inner`,
  );
  await until(async () => `${await seenBy(spec.clusterIPs, pod)}` === `${podAddresses(2)}`, {
    what: "the pod's own address behind a cluster IP",
  });
});

test('no port of the host opens, even where the VIP is local as in IPVS mode', async () => {
  await shell(
    n2,
    `ip link add kube-ipvs0 type veth
    ip addr add ${vips[0]} dev kube-ipvs0
    ip addr add ${vips[1]} dev kube-ipvs0 nodad`,
  );
  try {
    assert.deepEqual(await seenBy(addressesOf(n2), lab.client), addressesOf(lab.client));
    assert.deepEqual(await seenBy(vips, lab.client), ['none', 'none']);
    await untilSource(n2, vips);
    await shell(n2, 'nft delete table inet holdfast_egress');
    await until(() => hasTable(n2), { what: 'the restored table' });
    await untilSource(n2, vips);
    assert.deepEqual(await seenBy(vips, lab.client), ['none', 'none']);
  } finally {
    await shell(n2, 'ip link del kube-ipvs0');
  }
});

test('a pod on another node keeps its usual source, and an Event names it', async () => {
  await setPods(2, [3]);
  await until(
    async () => {
      const { items } = await cluster.api.call<{ items: { reason: string; message: string }[] }>(
        'GET',
        `${inDefault}/events`,
      );
      return items.some(
        (it) => it.reason === 'EgressPodsNotCovered' && it.message.endsWith(': out-3 (on n3)'),
      );
    },
    { what: 'the Event' },
  );
  assert.deepEqual(await seenBy(partner, podOf(n3)), addressesOf(n3));
});

test('egress moves with the VIP, and an old flow does not keep it', async () => {
  await untilSource(n2, vips, 'udp');
  await setPods(3, [2]);
  await untilSource(n3, vips);
  await untilSource(n2, addressesOf(n2), 'udp');
  assert.equal(await hasTable(n2), false);
});

test('a node whose grant has expired sends nothing from the VIP', async () => {
  const counted = vips.map((vip) => `${vip.includes(':') ? 'ip6' : 'ip'} saddr ${vip} counter`);
  await untilSource(n3, vips, 'udp');
  n3.pauseAgent();
  try {
    await untilSource(n3, ['none', 'none']);
    await shell(
      lab.client,
      `nft add table inet seen
      nft 'add chain inet seen arrivals { type filter hook prerouting priority -500; }'
      ${counted.map((rule) => `nft add rule inet seen arrivals ${rule}`).join('\n')}`,
    );
    for (const protocol of ['tcp', 'udp'])
      assert.deepEqual(await seenBy(partner, podOf(n3), protocol), ['none', 'none']);
    const counters = (await shell(lab.client, 'nft list table inet seen')).match(/packets \d+/g);
    assert.deepEqual(counters, ['packets 0', 'packets 0']);
  } finally {
    n3.resumeAgent();
  }
  await untilSource(n3, vips);
});

test("the next agent removes a killed one's translations", async () => {
  await untilSource(n3, vips, 'udp');
  await n3.killAgent();
  await setPods(2, [3]);
  await untilSource(n2, vips);
  await n3.startAgent();
  await untilSource(n3, addressesOf(n3), 'udp');
  assert.equal(await hasTable(n3), false);
});

test('without a quorum, a keep pool goes on; without the annotation, egress ends', async () => {
  const kept = ['10.77.0.210', 'fd77::210'];
  await annotate({ 'holdfast/addresses': kept.join() });
  await untilSource(n2, kept);
  const logged = n2.agentLog.length;
  n1.pauseAgent();
  try {
    await until(() => n2.agentLog.includes('services.grant-lost', logged), { what: 'no grant' });
    assert.deepEqual(await seenBy(partner, podOf(n2)), kept);
  } finally {
    n1.resumeAgent();
  }
  await annotate({ 'kube-vip.io/egress': null });
  await untilSource(n2, addressesOf(n2));
  await until(async () => !(await hasTable(n2)), { what: 'the removal of the table' });
});
