/** The Service annotations that Holdfast reads, and warnings for those that it does not. Pure. */
import { printable } from '../../base/words.ts';
import { redirectAnnotation } from '../avoidance/summaries.ts';

const metalLb = (name: string): string[] => [`metallb.io/${name}`, `metallb.universe.tf/${name}`];
const cilium = (name: string): string[] => [
  `lbipam.cilium.io/${name}`,
  `io.cilium/lb-ipam-${name}`,
];

export const kubeVipAddresses = 'kube-vip.io/loadbalancerIPs';

/** The annotations that can make each setting. In each list, the first one that is set wins. */
export const annotationNames = {
  addresses: [
    'holdfast/addresses',
    kubeVipAddresses,
    ...metalLb('loadBalancerIPs'),
    ...cilium('ips'),
  ],
  pool: ['holdfast/pool', ...metalLb('address-pool')],
  sharingKey: ['holdfast/sharing-key', ...metalLb('allow-shared-ip')],
  ciliumSharingKey: cilium('sharing-key'),
  sharesWith: cilium('sharing-cross-namespace'),
  spread: ['holdfast/spread'],
  ignore: ['holdfast/ignore', 'kube-vip.io/ignore'],
  interface: ['holdfast/interface', 'kube-vip.io/serviceInterface'],
  egress: ['holdfast/egress', 'kube-vip.io/egress'],
  egressExcept: ['holdfast/egress-except', 'kube-vip.io/egress-denied-networks'],
  upnp: ['holdfast/upnp', 'kube-vip.io/forwardUPNP'],
  dhcpHostname: ['holdfast/dhcp-hostname', 'kube-vip.io/loadbalancerHostname'],
  dhcpMac: ['kube-vip.io/hwaddr'],
} satisfies Record<string, readonly string[]>;

export type Setting = keyof typeof annotationNames;

const readNames: readonly string[] = [...Object.values(annotationNames).flat(), redirectAnnotation];
const checkedPrefix = /^(?:holdfast|holdfast\.io|kube-vip\.io|metallb\.io|metallb\.universe\.tf)\//;
/** kube-vip and MetalLB write these annotations themselves, so they get no warning. */
const outputName =
  /\/(?:vipHost|requestedIP|active-endpoint.*|egress-nftables-table|ip-allocated-from-pool)$/;
/**
 * These annotations get no warning either, because they ask kube-vip for something that Holdfast
 * does anyway. For pods that connect out from their VIP (egress), Holdfast always uses nftables,
 * and also handles IPv6.
 */
const redundantName = /^kube-vip\.io\/egress-(?:internal|ipv6)$/;
const MAX_WARNINGS = 8;
/**
 * A warning quotes at most this much of an annotation's name. Kubernetes allows 63 characters after
 * the prefix, so a valid name with one of the checked prefixes is quoted in full.
 */
const MAX_NAME_CHARS = 100;

/**
 * Names the other load balancer that serves or has served a Service, judging by the annotations
 * that it has written.
 */
export function annotatingBalancer(
  annotations: Readonly<Record<string, string>>,
): string | undefined {
  if (metalLb('ip-allocated-from-pool').some((it) => it in annotations)) return 'MetalLB';
  return 'kube-vip.io/vipHost' in annotations ? 'kube-vip' : undefined;
}

/**
 * Whether the annotation has the prefix of Holdfast, kube-vip or MetalLB, so that a user presumably
 * expects an effect, but Holdfast does not read it.
 */
export function isUnread(name: string): boolean {
  if (outputName.test(name) || redundantName.test(name)) return false;
  return checkedPrefix.test(name) && !readNames.includes(name);
}

export function unreadAnnotations(annotations: Readonly<Record<string, string>>): string[] {
  return Object.keys(annotations)
    .filter(isUnread)
    .slice(0, MAX_WARNINGS)
    .map((name) => printable(name, MAX_NAME_CHARS));
}

export function unreadWarning(name: string): string {
  const suffix = (text: string): string => text.slice(text.indexOf('/') + 1).toLowerCase();
  const [nearest] = readNames
    .filter((it) => checkedPrefix.test(it))
    .map((it) => ({ it, near: distance(suffix(name), suffix(it)), whole: distance(name, it) }))
    .sort((a, b) => a.near - b.near || a.whole - b.whole);
  return `Holdfast does not read the annotation ${name}; the nearest valid name is ${nearest?.it}`;
}

/** Levenshtein distance. */
function distance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, at) => at);
  for (const [i, char] of [...a].entries()) {
    const next = [i + 1];
    for (let j = 0; j < b.length; j++) {
      const replaced = (row[j] ?? 0) + Number(char !== b[j]);
      next.push(Math.min(replaced, (row[j + 1] ?? 0) + 1, (next[j] ?? 0) + 1));
    }
    row = next;
  }
  return row[b.length] ?? 0;
}
