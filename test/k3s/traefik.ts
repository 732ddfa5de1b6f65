/** Traefik, which k3s installs by itself with a Service of type LoadBalancer. */
import assert from 'node:assert/strict';
import { assertNoHarm } from '../cilium/planned-work.ts';
import type { K3sCluster } from './cluster.ts';

export const traefikImages: readonly string[] = ['klipper-helm', 'traefik'];
/** The name of its Service and of its Deployment, as kubectl's arguments. */
export const traefik = 'traefik -n kube-system';

/** Waits until Traefik runs, and makes it pass the connections to port 80 on to `web`. */
export async function routeToWeb(cluster: K3sCluster): Promise<void> {
  await cluster.untilKubectl(`get deployment ${traefik}`);
  await cluster.untilKubectl(`rollout status deployment ${traefik} --timeout=30s`);
  const routes = [{ match: 'HostSNI(`*`)', services: [{ name: 'web', port: 80 }] }];
  await cluster.apply({
    apiVersion: 'traefik.io/v1alpha1',
    kind: 'IngressRouteTCP',
    metadata: { name: 'web' },
    spec: { entryPoints: ['web'], routes },
  });
}

export async function serveTraefik(cluster: K3sCluster): Promise<string> {
  await routeToWeb(cluster);
  const vips = [...(await cluster.addressesOf(traefik)), ...(await cluster.addressesOf('web'))];
  assert.deepEqual(vips.toSorted(), ['10.77.0.200', '10.77.0.201']);
  await using lan = await cluster.traffic(vips);
  await cluster.untilHealthy();
  return await assertNoHarm({ lan }, vips);
}
