/** With graceful restart and BFD, a rollout of the chart changes no ECMP route on FRR or BIRD. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HOST_ASN, ROUTER_ASN } from '../lab/harness/bgp-router.ts';
import { until } from '../lab/harness/clock.ts';
import { shell } from '../lab/harness/proxied-cluster.ts';
import { addEdge, type Edge, restartsEnded } from '../lab/services/routed-site.ts';
import { ports } from './exposed-pods.ts';
import { HelmRelease } from './helm-release.ts';
import { PlainCluster } from './plain-cluster.ts';
import { harm, ServiceTraffic } from './service-traffic.ts';

const members = 'n1=voter n2=speaker n3=speaker';
const services = [
  { name: 'web', vip: '10.77.1.1', policy: 'Cluster', nextHops: 'n2,n3' },
  { name: 'single', vip: '10.77.1.2', policy: 'Local', nextHops: 'n2' },
];
const vips = services.map(({ vip }) => vip);

function resourcesFor(edges: readonly Edge[]): readonly object[] {
  const resource = (kind: string, name: string, spec: object): object => {
    return { apiVersion: 'holdfast.io/v1', kind, metadata: { name }, spec };
  };
  const session = { localAs: HOST_ASN, peerAs: ROUTER_ASN, bfd: { interval: '300ms' } };
  return [
    ...edges.map(({ daemon, address }) =>
      resource('BGPPeer', daemon.kind, { address, ...session, gracefulRestart: true }),
    ),
    resource('AddressPool', 'routed', { addresses: ['10.77.1.0/24'], announce: 'bgp', ecmp: true }),
    ...services.map(({ name, vip, policy }) => ({
      apiVersion: 'v1',
      kind: 'Service',
      metadata: { name, annotations: { 'holdfast/addresses': vip } },
      spec: {
        type: 'LoadBalancer',
        externalTrafficPolicy: policy,
        selector: { app: 'web' },
        ports: [{ port: ports.tcp }],
      },
    })),
  ];
}

async function settled(release: HelmRelease, edges: readonly Edge[]): Promise<void> {
  const { hosts } = release.cluster.lab;
  for (const edge of edges) {
    for (const { vip, nextHops } of services) {
      let route = '';
      const isRouted = async (): Promise<boolean> => {
        route = await shell(edge, `ip route show ${vip}`);
        const used = hosts.filter(({ address }) => route.includes(`via ${address} `));
        return used.map(({ name }) => name).join() === nextHops;
      };
      await until(isRouted, { everyMs: 500, what: `${vip} via ${nextHops}`, saw: () => route });
    }
  }
  await release.untilMembers(members);
  for (const { daemon } of edges) await restartsEnded(daemon, hosts.length);
}

async function rollOut(cluster: PlainCluster): Promise<void> {
  const { lab } = cluster;
  await cluster.join('n2', 'n3');
  await cluster.runWebPod('n2');
  const edges = [await addEdge(lab, 'frr', 1), await addEdge(lab, 'bird', 2)];
  const release = await HelmRelease.prepare(cluster);
  await release.install();
  await release.untilMembers(members);
  for (const resource of resourcesFor(edges)) await cluster.apply(JSON.stringify(resource));
  for (const vip of vips) await release.untilForwarded(vip);
  await settled(release, edges);

  await using stack = new AsyncDisposableStack();
  const clients: ServiceTraffic[] = [];
  for (const { client, daemon } of edges) {
    const logFile = (name: string): string => lab.logFile(`${name}-${daemon.kind}`);
    clients.push(
      stack.use(await ServiceTraffic.start({ logFile, client }, vips, { everyMs: 200 })),
    );
  }
  const changes = (): string[] =>
    edges.flatMap(({ monitor }) => monitor.log().match(/^.* 10\.77\.1\..*/gm) ?? []);
  const before = changes();
  assert.ok(before.length > 0, 'the monitors have seen the routes appear');

  await release.upgrade('next');
  await settled(release, edges);

  assert.deepEqual(changes(), before);
  for (const traffic of clients) {
    await traffic.settled();
    for (const vip of vips) assert.deepEqual(harm(await traffic.report(vip)), {}, vip);
  }
}

test('`helm upgrade` changes no route and fails no client', async (context) => {
  await using cluster = await PlainCluster.start(3);
  try {
    await rollOut(cluster);
  } catch (error) {
    context.diagnostic(await cluster.diagnostics());
    throw error;
  }
});
