/** Holdfast and ServiceLB, the load balancer that is built into k3s. */
import assert from 'node:assert/strict';
import { assertNoHarm } from '../cilium/planned-work.ts';
import { until, untilEqual } from '../lab/harness/clock.ts';
import { block, type K3sCluster, manifests, recipe } from './cluster.ts';
import {
  configure,
  installBoth,
  installWithWeb,
  linesFor,
  turnOffServiceLb,
} from './installation.ts';
import { routeToWeb, traefik } from './traefik.ts';

const connect = 'holdfast kubernetes connect --pool 10.77.0.200-10.77.0.220';

/** A dual-stack cluster, in which klipper-lb serves Traefik at the Nodes' addresses. */
export async function installWithServiceLb(cluster: K3sCluster): Promise<undefined> {
  for (const node of cluster.nodes)
    await configure(node, `node-ip: "${node.host.address},${node.host.address6}"`);
  const ranges = ['cluster-cidr: 10.42.0.0/16,fd42::/56', 'service-cidr: 10.43.0.0/16,fd43::/112'];
  await configure(cluster.first, ...ranges);
  await installWithWeb(cluster);
  await cluster.kubectl('expose deployment web --port 80');
  await routeToWeb(cluster);
}

/** Follows "Replace ServiceLB". The old address answers until the new one does. */
export async function replaceServiceLb(cluster: K3sCluster): Promise<string> {
  await assert.rejects(cluster.first.sh(connect), /ServiceLB also serves/);
  const heading = 'Replace ServiceLB';
  const lines = linesFor(cluster, heading);
  const turnOff = lines.findIndex(({ line }) => line.includes('servicelb'));
  const old = [cluster.worker.host.address];
  await using before = await cluster.traffic(old);
  await cluster.first.write(`${manifests}/traefik-config.yaml`, block(recipe, heading, 'yaml'));
  await cluster.type(...lines.slice(0, turnOff));
  const vips = await cluster.addressesOf('web-vip');
  await using after = await cluster.traffic(vips);
  await cluster.untilKubectl(`get service ${traefik} -o yaml | grep holdfast/addresses`);
  const untilSwitch = await assertNoHarm({ before }, old);

  await cluster.type(...lines.slice(turnOff));
  const pinned = ['10.77.0.210'];
  await untilEqual("Traefik's address", () => cluster.addressesOf(traefik), pinned);
  await using _served = await cluster.traffic(pinned);
  await cluster.untilHealthy();
  return `old address: ${untilSwitch}\nVIP: ${await assertNoHarm({ after }, vips)}`;
}

export async function serveBothFamilies(cluster: K3sCluster): Promise<string> {
  await cluster.first.sh(`${connect} --class-only --yes
    holdfast pool add six fd77::200-fd77::220`);
  const spec = {
    type: 'LoadBalancer',
    loadBalancerClass: 'holdfast',
    ipFamilyPolicy: 'RequireDualStack',
    selector: { app: 'web' },
    ports: [{ port: 80 }],
  };
  await cluster.apply({ apiVersion: 'v1', kind: 'Service', metadata: { name: 'both' }, spec });
  const vips = await until(
    async () => {
      const addresses = await cluster.addressesOf('both');
      return addresses.length === 2 && addresses;
    },
    { everyMs: 1_000, what: 'an address of each family' },
  );
  await using lan = await cluster.traffic(vips);
  return await assertNoHarm({ lan }, vips);
}

/** No Node shows the server's arguments, and no Service has made ServiceLB start a pod. */
export async function noticeWithoutNodes(cluster: K3sCluster): Promise<undefined> {
  const { first } = cluster;
  await configure(first, 'disable-agent: true');
  await installBoth(cluster);
  await cluster.untilKubectl('-n kube-system get serviceaccount svclb');
  await assert.rejects(first.sh(connect), /ServiceLB also serves/);

  await turnOffServiceLb(cluster);
  await first.sh('systemctl restart k3s');
  await cluster.untilKubectl('-n kube-system get serviceaccount svclb');
  await first.sh(connect);
}
