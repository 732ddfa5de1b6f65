/** Pods that drop SYNs or reset connections, behind spread Services, in both families. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { ServiceVipStatus } from '../../../src/cluster/status/document.ts';
import { until } from '../harness/clock.ts';
import { createLab, type Lab } from '../harness/lab.ts';
import { inNamespace } from '../harness/namespace.ts';
import { shell } from '../harness/proxied-cluster.ts';
import { nodesIn, Sampler } from '../harness/sampler.ts';
import { HTTP_PORT, podOf, SpreadCluster } from '../harness/spread-cluster.ts';

const web = ['10.77.0.230', 'fd77::230'];
const all = 'n2,n3,n4';
const TENANT_SERVICES = 8;
const RESETS = 30;
const resettingServer = `require('net').createServer((socket) => {
  socket.on('error', () => {}).on('data', () => socket.resetAndDestroy());
}).listen(${HTTP_PORT})`;

let lab: Lab;
let cluster: SpreadCluster;
let client: Sampler;

before(async () => {
  lab = await createLab({ hosts: 4, ipv6: true });
  // Rebalancing would start after 30 s, and move VIPs for a reason that is not under test.
  cluster = await SpreadCluster.form(lab, ['--no-rebalance']);
  client = await Sampler.start(lab.client);
  for (const host of cluster.workers) {
    const argv = [process.execPath, '-e', resettingServer];
    host.spawn(inNamespace(podOf(host).namespace, argv), { log: 'resetting-server' });
  }
  await cluster.expose('web', web);
  await client.untilNodes(web, all);
});
after(() => lab?.close());

test('connections that the server resets are no longer counted', async () => {
  const sum = (
    key: 'connections' | 'totalConnections',
    { spread = [] }: ServiceVipStatus,
  ): number => spread.reduce((total, node) => total + (node[key] ?? Number.NaN), 0);
  let vips: ServiceVipStatus[] = [];
  const untilNoneOpen = (minimums: readonly number[]): Promise<unknown> =>
    until(
      async () => {
        vips = await cluster.base.vips('web');
        return vips.every(
          (vip, at) =>
            sum('connections', vip) === 0 && sum('totalConnections', vip) >= (minimums[at] ?? 0),
        );
      },
      { everyMs: 500, what: 'no open connection', saw: () => JSON.stringify(vips) },
    );
  await untilNoneOpen([]);
  const minimums = vips.map((vip) => sum('totalConnections', vip) + RESETS);
  for (const host of [web[0], `[${web[1]}]`]) {
    const urls = Array<string>(RESETS).fill(`http://${host}:${HTTP_PORT}`);
    const { stderr } = await lab.client.exec(['curl', '-gsS', '--noproxy', '*', ...urls]);
    assert.equal(stderr.match(/reset by peer/g)?.length, RESETS, stderr);
  }
  await untilNoneOpen(minimums);
});

async function exposeTenantService(name: string): Promise<void> {
  const { api } = cluster.base;
  for (const family of [4, 6]) {
    await api.call('POST', '/apis/discovery.k8s.io/v1/namespaces/tenant/endpointslices', {
      metadata: { name: `${name}-${family}`, labels: { 'kubernetes.io/service-name': name } },
      addressType: `IPv${family}`,
      endpoints: [2, 3, 4].map((at) => ({
        addresses: [family === 4 ? `10.244.${at}.2` : `fd44:${at}::2`],
        nodeName: `n${at}`,
      })),
      ports: [{ name: '', port: HTTP_PORT }],
    });
  }
  await api.call('POST', '/api/v1/namespaces/tenant/services', {
    metadata: { name, annotations: { 'holdfast/pool': 'wide' } },
    spec: {
      type: 'LoadBalancer',
      allocateLoadBalancerNodePorts: false,
      ipFamilyPolicy: 'RequireDualStack',
      externalTrafficPolicy: 'Local',
      ports: [{ port: 80 }],
    },
  });
}

test("a pod that drops SYNs takes its node only from its own namespace's Services", async () => {
  const chain = `chain in { type filter hook input priority 0; tcp dport ${HTTP_PORT} drop; }`;
  await shell(podOf(lab.host('n3')), `nft 'table inet hung { ${chain}; }'`);
  const holders = (await cluster.base.vips('web')).map(({ holder }) => holder);
  await cluster.base.api.call('POST', '/api/v1/namespaces', { metadata: { name: 'tenant' } });
  for (let at = 0; at < TENANT_SERVICES; at++) await exposeTenantService(`s${at}`);

  let leftOut: string[] = [];
  await until(
    async () => {
      const { vips } = (await lab.host('n1').json(['service', 'list'])) as {
        vips: ServiceVipStatus[];
      };
      leftOut = vips
        .filter(({ spread }) => spread?.some((it) => it.name === 'n3' && /probes/.test(it.reason)))
        .flatMap(({ services }) => services);
      assert.ok(!leftOut.includes('default/web'));
      return leftOut.length === 2 * TENANT_SERVICES;
    },
    { everyMs: 1_000, what: "n3 to be left out of the tenant's Services", saw: () => leftOut },
  );
  for (const vip of web) assert.equal(nodesIn(await client.replies(vip)), all);
  assert.deepEqual(
    (await cluster.base.vips('web')).map(({ holder }) => holder),
    holders,
  );
});
