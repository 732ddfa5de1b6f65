/** Findings about Services on all members and in Kubernetes, compared with what a client gets. */

import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { withAgentOf } from '../harness/agent-view.ts';
import { monotonicMs, until } from '../harness/clock.ts';
import { untilCleared, untilFinding } from '../harness/findings.ts';
import type { Host } from '../harness/host.ts';
import { addNode } from '../harness/kube-node.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { ProxiedCluster, shell } from '../harness/proxied-cluster.ts';
import { untilHealthy, untilStatus } from '../harness/service.ts';
import { untilAnswered } from '../harness/service-cluster.ts';

const inDefault = '/api/v1/namespaces/default';
const withoutBpf = fileURLToPath(new URL('../harness/programs/without-bpf.ts', import.meta.url));
const local = { externalTrafficPolicy: 'Local' };
const [web, shop] = ['10.77.0.210', '10.77.0.211'];

let lab: Lab;
let cluster: ProxiedCluster;
let [n1, n2, n3] = [] as unknown as [Host, Host, Host];

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  [n1, n2, n3] = [lab.host('n1'), lab.host('n2'), lab.host('n3')];
  await shell(n1, `ip route replace default via ${lab.client.address}`);
  cluster = await ProxiedCluster.form({ ...lab, vips: [] });
  await cluster.addNodes();
  await cluster.expose('web', [2], { spec: local, annotations: { 'holdfast/addresses': web } });
  await cluster.served(['web']);
});
after(() => lab?.close());

async function untilText(read: () => Promise<string>, expected: RegExp): Promise<void> {
  let seen = '';
  const matches = async (): Promise<boolean> => {
    seen = await read();
    return expected.test(seen);
  };
  await until(matches, { everyMs: 300, what: `${expected}`, saw: () => seen });
}

/** One line each. */
async function eventsOf(name: string): Promise<string> {
  const path = `${inDefault}/events?fieldSelector=involvedObject.name=${name}`;
  const { items } = await cluster.api.call<{ items: Record<string, string>[] }>('GET', path);
  return items.map(({ reason, message }) => `${reason} ${message}`).join('\n');
}

async function announced(name: string): Promise<string> {
  const service = await cluster.api.call<{ status: { conditions?: Record<string, string>[] } }>(
    'GET',
    `${inDefault}/services/${name}`,
  );
  const found = service.status.conditions?.find(({ type }) => type === 'holdfast.io/Announced');
  return `${found?.status} ${found?.reason} ${found?.message}`;
}

/** Whether a client that resolves the VIP anew is served. */
async function isServed(address: string): Promise<boolean> {
  await shell(lab.client, 'ip neigh flush all');
  return (await cluster.get(address)) !== null;
}

test('a speaker that answers ARP because of kube-ipvs0 makes every member DEGRADED', async () => {
  // As kube-proxy leaves it behind after IPVS mode, which this kernel may lack.
  await shell(n3, `ip link add kube-ipvs0 type bridge; ip addr add ${web} dev kube-ipvs0`);
  const pattern = /^n3: kube-proxy has left IPVS mode.*10.77.0.210.*ip link delete kube-ipvs0/;
  const [onLeader] = await untilFinding(
    cluster.members,
    'degraded',
    'kube-proxy-strict-arp',
    pattern,
  );
  assert.match(onLeader?.warnings[0] ?? '', /^on n3: kube-proxy/);

  await until(async () => !(await isServed(web)), { what: 'a client to resolve the VIP to n3' });
  const { firstFailure } = await cluster.check('web');
  assert.match(`${firstFailure?.step} ${firstFailure?.message}`, /^arp on n3: .*kube-ipvs0/);
  assert.match(
    (await n2.cli(['doctor'])).stdout,
    /^WARN +other-host +on n3: kube-proxy has left IPVS mode/m,
  );
  assert.match(
    await shell(n3, "curl -s --noproxy '*' http://127.0.0.1:7444/metrics"),
    /^holdfast_findings\{code="kube-proxy-strict-arp",severity="degraded"\} 1$/m,
  );

  // A restarted leader has lost the report, and gets it again.
  await n1.stopAgent();
  await n1.startAgent();
  await untilFinding(cluster.members, 'degraded', 'kube-proxy-strict-arp', pattern);

  await shell(n3, 'sysctl net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2');
  await untilCleared(cluster.members, 'kube-proxy-strict-arp');
  assert.ok(await isServed(web));
  await shell(n3, 'ip link del kube-ipvs0');
});

test('holdfast/spread on a Cluster Service is reported', async () => {
  const annotations = { 'holdfast/addresses': shop, 'holdfast/spread': 'true' };
  await cluster.expose('shop', [2, 3], { annotations });
  await cluster.served(['shop']);
  const pattern = /default\/shop: holdfast\/spread has no effect.*Cluster; set it to Local/;
  await untilFinding(cluster.members, 'healthy', 'spread-not-applied', pattern);
  await untilText(() => eventsOf('shop'), /^SpreadNotApplied /m);
});

test("a deleted Service's finalizer is named as the reason for its successor's wait", async () => {
  const setFinalizers = (finalizers: readonly string[] | null) =>
    cluster.api.call('PATCH', `${inDefault}/services/shop`, { metadata: { finalizers } });
  await setFinalizers(['service.kubernetes.io/load-balancer-cleanup']);
  await cluster.remove('shop');
  await cluster.expose('next', [2, 3], { annotations: { 'holdfast/addresses': shop } });

  const pattern = /deleted Service shop, which the finalizer .*load-balancer-cleanup keeps/;
  await untilFinding(cluster.members, 'healthy', 'service-pending', pattern);
  await untilText(() => eventsOf('next'), pattern);
  assert.doesNotMatch(JSON.stringify(await cluster.check('next')), /sharing/);

  await setFinalizers(null);
  await cluster.served(['next']);
  await untilCleared(cluster.members, 'service-pending');
});

test('only a stop of more than 10 s causes a NoHolder Event, which names the agent', async (t) => {
  const graceMs = 10_000;
  const count = async (pattern: RegExp): Promise<number> =>
    (await eventsOf('web')).match(pattern)?.length ?? 0;
  const stoppedAt = monotonicMs();
  await n2.stopAgent();
  await n2.startAgent();
  await cluster.served(['web']);
  const restartMs = monotonicMs() - stoppedAt;
  await untilHealthy(cluster.members);
  if (restartMs < graceMs) assert.doesNotMatch(await eventsOf('web'), /NoHolder/);
  else t.diagnostic(`the restart took ${Math.round(restartMs)} ms, so an Event was allowed`);

  const namesAgent = /^NoHolder .*Holdfast is not running on n2/gm;
  const earlier = await count(namesAgent);
  const killedAt = monotonicMs();
  await n2.killAgent();
  await until(async () => (await count(namesAgent)) > earlier, { what: 'a NoHolder Event' });
  assert.ok(monotonicMs() - killedAt >= graceMs, 'the Event came before the grace had ended');
  await n2.startAgent();
  await cluster.served(['web']);
  assert.doesNotMatch(await eventsOf('web'), /subnets/);
});

test('without TCX, a u32 filter at priority 1 moves the VIPs of its host once', async () => {
  await n2.stopAgent();
  n2.agentWrapper = [...n2.agentWrapper, process.execPath, withoutBpf, '--only-tcx'];
  await n2.must(['cleanup', '--host']);
  await shell(
    n2,
    `tc qdisc del dev eth0 clsact || true
    tc qdisc add dev eth0 clsact
    tc filter add dev eth0 ingress prio 1 u32 match u32 0 0 flowid 1:1`,
  );
  await n2.startAgent();
  const pattern =
    /^n2: .*a tc filter of another kind runs before the responder on eth0.*priority 3/;
  // Only n2 has a pod of this Service.
  await untilFinding(cluster.members, 'degraded', 'cannot-hold-services', pattern);
  await untilText(() => eventsOf('web'), /^NoHolder .*on n2: .*tc filter/m);
  assert.equal(await isServed(web), false);

  const endpoints = [2, 3].map((at) => ({ addresses: [`10.244.${at}.2`], nodeName: `n${at}` }));
  const slices = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices';
  await cluster.api.call('PATCH', `${slices}/web-4`, { endpoints });
  await until(() => isServed(web), { what: 'n3 to serve the VIP' });
  for (let attempt = 0; attempt < 20; attempt++) assert.ok(await isServed(web));
  assert.equal((await cluster.vips('web')).find((it) => it.address === web)?.holder, 'n3');

  await shell(n2, 'tc filter del dev eth0 ingress prio 1');
  await untilCleared(cluster.members, 'cannot-hold-services');
  await cluster.served(['web']);
});

test('the Event of a Local Service names the node that has no BGP peer', async () => {
  await cluster.remove('web');
  const original = await withAgentOf(n1, (agent) => agent.getSpec({ local: false }));
  const apply = (spec: object) =>
    withAgentOf(n1, async (agent) => {
      const document = { ...(await agent.getSpec({ local: false })), spec };
      return agent.applySpec({ document, dryRun: false, yes: true });
    });
  const spec = original.spec as { readonly pools: readonly object[] };
  const routed = {
    name: 'routed',
    addresses: ['10.99.0.1/32'],
    announce: 'bgp',
    autoAssign: false,
  };
  const peer = { address: lab.client.address, localAs: 65_001, peerAs: 65_000, hosts: ['n1'] };
  await apply({ ...spec, pools: [...spec.pools, routed], bgp: { peers: [peer] } });
  await cluster.api.createService('far', local, { 'holdfast/pool': 'routed' });
  await cluster.api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices', {
    metadata: { name: 'far', labels: { 'kubernetes.io/service-name': 'far' } },
    addressType: 'IPv4',
    endpoints: [{ addresses: ['10.244.3.2'], nodeName: 'n3' }],
  });
  await untilText(() => eventsOf('far'), /^NoHolder .*on n3: .*no BGP peer/m);
  await untilFinding(cluster.members, 'degraded', 'cannot-hold-services', /^n3: .*no BGP peer/);
  await cluster.remove('far');
  await apply(spec);
});

test('after the last speaker has left, the voter is named as no Node', async () => {
  await untilText(() => announced('next'), /^True /);
  await cluster.api.call('DELETE', '/api/v1/nodes/n1');
  await cluster.proxies.get(n1)?.stop();
  await shell(n1, 'nft delete table ip kube-proxy; nft delete table ip6 kube-proxy');
  // Like a voter that never ran kube-proxy.
  await n1.stopAgent();
  await n1.startAgent();
  await untilStatus(n1, 'a quorum', ({ cluster }) => cluster.quorum === true);
  for (const speaker of [n2, n3]) await speaker.must(['leave']);

  const pattern = /n1 holds it, but it is not a Kubernetes node/;
  const [status] = await untilFinding([n1], 'down', 'service-not-forwarded', pattern);
  assert.doesNotMatch(status?.warnings.join('\n') ?? '', /kube-proxy/);
  // A new holder that cannot forward waits a few seconds while the former one still answers.
  await untilAnswered(lab, [shop], /^n1$/);
  // Without rules, n1 routes a client to a former holder that is still in its neighbor cache.
  await shell(n1, 'ip neigh flush all');
  assert.equal(await isServed(shop), false);
  await untilText(() => shell(lab.client, `ip neigh show ${shop}`), new RegExp(n1.mac));
  await untilText(() => announced('next'), /^False NotForwarded .*not a Kubernetes node/);
  await untilText(() => eventsOf('next'), /^NotForwarded .*not a Kubernetes node/m);
});

test('disconnect leaves no Service announced', async () => {
  await addNode(cluster.api, n1);
  cluster.startProxy(n1);
  await cluster.served(['next']);
  await untilText(() => announced('next'), /^True Holder n1$/);

  await n1.must(['kubernetes', 'disconnect', '--yes']);
  assert.match(await announced('next'), /^False Disconnected /);
  await until(async () => !(await isServed(shop)), { what: 'the VIP to be released' });
});
