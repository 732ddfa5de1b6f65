/** Cilium's own load balancer: a pool of LB-IPAM, and L2 announcements with default timing. */
import type { PlainCluster } from '../kubernetes/plain-cluster.ts';

export const ciliumKinds = 'ciliumloadbalancerippool,ciliuml2announcementpolicy';

/**
 * @param only limits the announcements, which otherwise cover every Service without a class, even
 *   one that Holdfast serves
 */
export async function addCiliumPool(
  cluster: PlainCluster,
  only?: { readonly nodes: readonly string[]; readonly service: string },
): Promise<void> {
  const metadata = { name: 'lan' };
  const blocks = [
    { start: '10.77.0.230', stop: '10.77.0.239' },
    { start: 'fd77::230', stop: 'fd77::239' },
  ];
  const matchExpressions = [{ key: 'kubernetes.io/hostname', operator: 'In', values: only?.nodes }];
  const policy = {
    loadBalancerIPs: true,
    interfaces: ['^eth0$'],
    ...(only && {
      nodeSelector: { matchExpressions },
      serviceSelector: { matchLabels: { 'io.kubernetes.service.name': only.service } },
    }),
  };
  const items = [
    { apiVersion: 'cilium.io/v2', kind: 'CiliumLoadBalancerIPPool', metadata, spec: { blocks } },
    {
      apiVersion: 'cilium.io/v2alpha1',
      kind: 'CiliumL2AnnouncementPolicy',
      metadata,
      spec: policy,
    },
  ];
  await cluster.apply(JSON.stringify({ apiVersion: 'v1', kind: 'List', items }));
}
