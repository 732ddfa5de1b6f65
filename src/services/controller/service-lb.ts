/**
 * ServiceLB, the load balancer of k3s and RKE2, publishes the Nodes' own addresses. Once it is
 * disabled, those stay in each Service's status, and so does its finalizer. Pure.
 */
import type { Problem } from './outcome.ts';
import { cleanupFinalizer, type Service } from './service.ts';
import type { KubeNode } from './topology.ts';

export const serviceLbRemedy =
  'on every server, add `disable: [servicelb]` to /etc/rancher/k3s/config.yaml and restart ' +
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
    // Addresses that Cilium wrote are not stale. Its Node IPAM also publishes the Nodes' addresses,
    // and may be what has replaced ServiceLB.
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

/** Holdfast may write only the status of a Service, so it cannot remove the finalizer itself. */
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
