/**
 * ServiceLB, the load balancer of k3s and RKE2, writes the Nodes' own addresses into each Service's
 * status. When ServiceLB is disabled, it leaves those addresses and its finalizer behind. This file
 * detects a running ServiceLB, and the leftovers of a disabled one. Pure.
 */
import type { Problem } from './outcome.ts';
import { cleanupFinalizer, type Service } from './service.ts';
import type { KubeNode } from './topology.ts';

export const serviceLbRemedy =
  'on every server, add `disable+: [servicelb]` to /etc/rancher/k3s/config.yaml and restart ' +
  'k3s (on RKE2, remove `enable-servicelb`)';

/**
 * Flags the Services that a running ServiceLB competes for, or in which a disabled one has left its
 * addresses or its finalizer.
 */
export function withServiceLb(
  services: readonly Service[],
  nodes: readonly KubeNode[],
): readonly Service[] {
  const servers = nodes.flatMap((node) => node.runsServiceLb ?? []);
  if (servers.length === 0) return services;
  const isRunning = servers.includes(true);
  const nodeAddresses = new Set(nodes.flatMap(({ addresses }) => addresses));
  return services.map((service) => {
    const { isManaged, loadBalancerClass, ingress, wroteIngress, otherWriter = '' } = service;
    if (!isManaged || loadBalancerClass !== undefined) return service;
    if (isRunning)
      return { ...service, competitor: { name: 'ServiceLB', remedy: serviceLbRemedy } };
    // Node addresses that Cilium wrote are not leftovers of ServiceLB. Cilium's Node IPAM also
    // publishes the Nodes' addresses, and may be the load balancer that has replaced ServiceLB.
    const isStale =
      !wroteIngress &&
      !otherWriter.startsWith('cilium') &&
      ingress.some((address) => nodeAddresses.has(address));
    return {
      ...service,
      ...(isStale && { hasStaleIngress: true }),
      ...(service.hasCleanupFinalizer && { hasStaleFinalizer: true }),
    };
  });
}

/**
 * Warns about the Services that still have ServiceLB's finalizer. The user must remove it, because
 * Holdfast has permission to write only a Service's status.
 */
export function finalizerWarnings(services: readonly Service[]): [Service, Problem][] {
  const patch = JSON.stringify({
    metadata: { '$deleteFromPrimitiveList/finalizers': [cleanupFinalizer] },
  });
  return services
    .filter(({ hasStaleFinalizer }) => hasStaleFinalizer)
    .map((service) => {
      const message =
        "ServiceLB is disabled, but its finalizer remains and blocks this Service's deletion; " +
        `run \`kubectl -n ${service.namespace} patch service ${service.name} -p '${patch}'\``;
      return [service, { reason: 'StaleFinalizer', message }];
    });
}
