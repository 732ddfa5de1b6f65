/** The spec's rules for pools whose addresses another cluster serves too. */
import type { PoolDraft } from './schema.ts';

export function sharedProblems(pools: readonly PoolDraft[] = []): string[] {
  return pools.flatMap(({ shared, dhcp, announce, ecmp, arp }, index) => {
    const path = `spec.pools[${index}].shared`;
    if (!shared) return [];
    if (dhcp) return `${path}: needs fixed addresses, not dhcp`;
    if (announce === 'route')
      return `${path}: needs announce: arp or bgp; rank routes in your routing daemon instead`;
    return ecmp && arp ? `${path}: both clusters would answer ARP; remove ecmp or arp` : [];
  });
}
