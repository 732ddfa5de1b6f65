/**
 * The sysctls that other programs on this host rely on. k3s, Docker, CNIs and kube-proxy set them
 * when they start, and leave no trace of that if the agent has set them first.
 */
import { proxyKind } from '../avoidance/host.ts';
import { tableExists } from '../nftables/nft.ts';

/** With `accept_ra=1`, a host that forwards would lose its default route. */
const ofForwarding = /\/(?:ip_forward|forwarding|accept_ra|accept_redirects)$/;
const ofIpvsMode = /\/(?:vs\/\w+|all\/arp_announce)$/;

/** Returns a test for a path below /proc/sys. */
export function sysctlsInUse(): (name: string) => boolean {
  const { kind, hasCilium } = proxyKind();
  const forwards =
    kind !== 'none' || hasCilium || tableExists('ip', 'nat') || tableExists('ip6', 'nat');
  return (name) =>
    (forwards && ofForwarding.test(name)) || (kind === 'ipvs' && ofIpvsMode.test(name));
}
