/** How Kubernetes chooses this host's own address. */
import { canonicalIp } from '../../base/ip.ts';
import { commandLines } from '../../linux/host/inspection.ts';
import type { Link } from '../../vip/ports.ts';

/**
 * Whether a kubelet runs that picks an IPv6 address by itself. Without `--node-ip` it prefers the
 * IPv4 address of the default route's interface, and with `--node-ip=::` the IPv6 address.
 */
export function kubeletPicksIpv6(links: readonly Link[]): boolean {
  const words = commandLines(['kubelet']).get('kubelet');
  if (words === undefined) return false;
  const [, nodeIp = '0.0.0.0'] = /.* --node-ip[= ](\S+)/.exec(words.join(' ')) ?? [];
  const hasIpv4 = links.some(({ defaultRouteOf }) => defaultRouteOf?.includes(4));
  return nodeIp === '::' || (nodeIp === '0.0.0.0' && !hasIpv4);
}

/** Whether an installer such as kubeadm would look for the host's own address among IPv6 ones. */
export function routesOnlyIpv6(links: readonly Link[]): boolean {
  const families = links.flatMap(({ defaultRouteOf }) => defaultRouteOf ?? []);
  return families.includes(6) && !families.includes(4);
}

/** The IP addresses that the API server and etcd on this host advertise as their own. */
export function advertisedAddresses(): readonly string[] {
  const flag = /^--(?:advertise-address|initial-advertise-peer-urls)=(?:https?:\/\/\[)?([^\]]+)/;
  const words = [...commandLines(['kube-apiserver', 'etcd']).values()].flat();
  return words.flatMap((word) => canonicalIp(flag.exec(word)?.[1] ?? '') ?? []);
}
