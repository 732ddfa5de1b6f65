/**
 * Finds the sysctls that other programs on this host rely on, and that Holdfast must therefore not
 * restore to their original values. k3s, Docker, CNIs and kube-proxy set them when they start. If
 * the agent had already set the same value, their write changes nothing, so their need cannot be
 * seen from the sysctl. This module therefore looks for signs of the programs themselves.
 */
import { proxyKind } from '../avoidance/host.ts';
import { tableExists } from '../nftables/nft.ts';

/**
 * The sysctls that a forwarding host relies on. They include `accept_ra`, because with the value 1
 * such a host ignores router advertisements and would lose its default route. Only earlier
 * versions have recorded these sysctls.
 */
const ofForwarding = /\/(?:ip_forward|forwarding|accept_ra|accept_redirects)$/;
const ofIpvsMode = /\/(?:vs\/\w+|all\/arp_announce)$/;

/**
 * Returns a function that says whether another program relies on a sysctl, given its path below
 * /proc/sys.
 */
export function sysctlsInUse(): (name: string) => boolean {
  const { kind, hasCilium } = proxyKind();
  const forwards =
    kind !== 'none' || hasCilium || tableExists('ip', 'nat') || tableExists('ip6', 'nat');
  return (name) =>
    (forwards && ofForwarding.test(name)) || (kind === 'ipvs' && ofIpvsMode.test(name));
}
