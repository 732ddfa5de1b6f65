/**
 * Hardened hosts with one NIC and a strict `rp_filter`. They stay strict for as long as that costs
 * no client, on any data path. No pod is masqueraded, so each arrives with its own address.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { statusOf } from '../harness/agent-view.ts';
import { apiServerPort } from '../harness/api-server.ts';
import { until } from '../harness/clock.ts';
import { moveTo } from '../harness/hand-over.ts';
import { Held } from '../harness/held.ts';
import type { Host } from '../harness/host.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { addPod, type Pod } from '../harness/pods.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { fetchFrom } from '../harness/reach.ts';
import { addRouter, defaultRoute } from '../harness/router.ts';
import { formSeeded } from '../harness/seeded-services.ts';
import { untilHealthy } from '../harness/service.ts';
import {
  SERVICE_PORT,
  seededPool,
  serveOnEachHost,
  untilAnswered,
} from '../harness/service-cluster.ts';

const SERVICE_VIP = '10.77.0.200';
const COUNT = 6;
const dataPaths = ['relay', 'nftables', 'proxy'];

let lab: Lab;
/** The clients that are not on a member's host itself. */
const clients: Pod[] = [];

before(async () => {
  lab = await createLab({ hosts: 3, ipv6: true });
  const router = await addRouter(lab);
  clients.push(lab.client, router.client);
  for (const [at, host] of lab.hosts.entries()) {
    await defaultRoute(host, router);
    clients.push(await addPod(lab, host, at + 1));
    await shell(
      host,
      `ip link set pod0 down; ip link set pod0 name veth0; ip addr flush dev veth0
      ip link add cni0 up type bridge; ip link set veth0 master cni0 up
      ip addr add 10.244.${at + 1}.1/24 dev cni0
      sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0
      sysctl -qw net.ipv4.conf.eth0.rp_filter=1`,
    );
  }
  await serveOnEachHost(lab);
  const pool = seededPool('main', [SERVICE_VIP], 'keep');
  await formSeeded(lab, { timing: 'wan', balances: true, ...pool });
  const n1 = lab.host('n1');
  const document = (await n1.json(['get', 'spec'])) as { spec: { frontends: object[] } };
  document.spec.frontends = dataPaths.map((dataPath, at) => ({
    ...document.spec.frontends[0],
    name: dataPath,
    port: apiServerPort + at,
    // `auto` chooses the relay only after its self-tests, which must pass the filter too.
    dataPath: dataPath === 'relay' ? 'auto' : dataPath,
  }));
  await n1.must(['apply', '--yes', '-f', '-'], { input: JSON.stringify(document) });
  await moveTo(n1);
  const paths = async (): Promise<string> =>
    (await statusOf(n1)).frontends.map(({ dataPath }) => dataPath).join();
  await until(async () => (await paths()) === dataPaths.join(), { what: 'the data paths' });
});
after(() => lab?.close());

async function modes(): Promise<string> {
  const read = (host: Host): Promise<string> =>
    shell(host, 'sysctl -n net.ipv4.conf.eth0.rp_filter');
  return (await Promise.all(lab.hosts.map(read))).map((mode) => mode.trim()).join();
}

async function assertServed(): Promise<void> {
  const frontends = dataPaths.map((_, at) => `${lab.vip}:${apiServerPort + at}`);
  for (const client of [...clients, ...lab.hosts]) {
    // The lab's stand-in for kube-proxy does not serve the host's own clients.
    const service = clients.includes(client) ? [`${SERVICE_VIP}:${SERVICE_PORT}`] : [];
    const urls = [...frontends, ...service].flatMap((target) =>
      Array<string>(COUNT).fill(`line://${target}/whoami`),
    );
    const answers = await fetchFrom(client, urls);
    const failed = urls.filter((_, at) => answers[at]?.status !== 200);
    assert.deepEqual(failed, [], `from ${client.name}`);
  }
}

test('hosts with routed pods stay strict, and serve every client', async () => {
  await untilHealthy(lab.hosts);
  await assertServed();
  assert.equal(await modes(), '1,1,1');
});

test('strict hosts hand the connections of a Service VIP over', async () => {
  const from = (await untilAnswered(lab, [SERVICE_VIP], /^n\d$/)).get(SERVICE_VIP) ?? '';
  const target = { address: SERVICE_VIP, port: SERVICE_PORT, count: COUNT };
  const held = await Promise.all(clients.map((client) => Held.open(client, target)));
  await lab.host('n1').must(['member', 'drain', from]);
  await untilAnswered(lab, [SERVICE_VIP], new RegExp(`^(?!${from})n\\d$`));
  for (const each of held)
    assert.deepEqual(await each.speak(), { answered: COUNT, ended: {}, silent: 0 });
  await lab.host('n1').must(['member', 'undrain', from]);
  assert.equal(await modes(), '1,1,1');
});

test('an overlay that appears later loosens every member, and its pods are served', async () => {
  const macOf = (at: number): string => `02:00:00:00:44:0${at + 1}`;
  const gatewayOf = (at: number): string => `10.244.${at + 1}.0`;
  for (const [own, host] of lab.hosts.entries()) {
    const peers = lab.hosts.map(({ address }, at) =>
      at === own
        ? `ip addr add ${gatewayOf(at)}/32 dev vx`
        : `ip neigh add ${gatewayOf(at)} lladdr ${macOf(at)} dev vx
          bridge fdb add ${macOf(at)} dev vx dst ${address}
          ip route replace ${gatewayOf(at)}/24 via ${gatewayOf(at)} dev vx onlink`,
    );
    const device = `ip link add vx address ${macOf(own)} up type vxlan id 1 dstport 8472 dev eth0`;
    await shell(host, [device, ...peers].join('\n'));
  }
  await until(async () => (await modes()) === '2,2,2', { what: 'loose filters' });
  await assertServed();
});
