/**
 * Spreading and connection handover on nodes whose NIC is a port of a bridge with br_netfilter, in
 * both families, with a real API server and kube-proxy.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { harm, ServiceTraffic } from '../../kubernetes/service-traffic.ts';
import { patienceMs, until } from '../harness/clock.ts';
import { untilFinding } from '../harness/findings.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { Networks } from '../harness/networks.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { nodesIn, Sampler } from '../harness/sampler.ts';
import { untilHealthy } from '../harness/service.ts';
import { HTTP_PORT, SpreadCluster } from '../harness/spread-cluster.ts';

const spread = ['10.77.0.230', 'fd77::230'];
const plain = ['10.77.0.201', 'fd77::201'];
const all = 'n2,n3,n4';

let lab: Lab;
let cluster: SpreadCluster;
let client: Sampler;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  await new Networks(lab).bridgeNics();
  cluster = await SpreadCluster.form(lab);
  client = await Sampler.start(lab.client);
  await cluster.expose('spread', spread);
  await cluster.expose('plain', plain);
});
after(() => lab?.close());

test('TCP and UDP reach every node with the address of the client', async () => {
  await client.untilNodes(spread, all);
  for (const vip of spread) {
    const replies = await client.replies(vip);
    assert.equal(nodesIn(replies), all);
    const source = vip.includes(':') ? lab.client.address6 : lab.client.address;
    for (const reply of replies) assert.ok(reply.endsWith(`${source}`), reply);
    assert.match(nodesIn(await client.replies(vip, { protocol: 'udp', bytes: 4_000 })), /^n\d$/);
  }
  await untilHealthy(lab.hosts);
});

test('connections survive when spread and other VIPs move', async () => {
  const vips = [...spread, ...plain];
  const options = { keptAtOnce: 20, silenceTimeoutMs: patienceMs };
  await using traffic = await ServiceTraffic.start(lab, vips, options);
  for (const vip of vips) {
    const holder = await cluster.holderOf(vip);
    await holder.must(['member', 'drain', holder.name]);
    await traffic.served(10);
    await traffic.settled();
    assert.notEqual(await cluster.holderOf(vip), holder);
    await holder.must(['member', 'undrain', holder.name]);
  }
  for (const vip of vips) assert.deepEqual(harm(await traffic.report(vip)), {}, vip);
});

test("status and doctor say that `Cluster` Services cannot reach other nodes' pods", async () => {
  const doctor = async (): Promise<string> => (await lab.host('n2').cli(['doctor'])).stdout;
  assert.doesNotMatch(await doctor(), /service-bridge/, 'all Services are `Local`');
  const spec = { externalTrafficPolicy: 'Cluster' };
  await cluster.expose('cluster', ['10.77.0.202', 'fd77::202'], { spec });
  assert.match(await doctor(), /service-bridge.*eth0 passes bridged frames through the firewall/);
  await untilFinding(lab.hosts, 'degraded', 'service-bridge', /other nodes' pods.*10\.77\.0\.202/);
  const attempt = `curl -s --noproxy '*' --max-time 1 10.77.0.202:${HTTP_PORT}; echo $?`;
  await until(async () => (await shell(lab.client, `set +e; ${attempt}`)).trim() === '28', {
    what: 'a connection to time out',
  });
});
