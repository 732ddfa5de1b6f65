/** The spec's rules for addresses from DHCP. */
import { ipFamily } from '../../base/ip.ts';

export const clientIdPattern = /^[a-zA-Z0-9][a-zA-Z0-9.:_-]{1,63}$/;
export const clientIdRule = 'a MAC address, or 2 to 64 letters, digits, dots, colons and dashes';

interface DhcpParts {
  readonly vips: readonly ({
    readonly address: string;
    readonly announce?: string | undefined;
    readonly dhcp?: { readonly clientId: string } | undefined;
  } | null)[];
  readonly pools?: readonly {
    readonly addresses: readonly string[];
    readonly announce?: string | undefined;
    readonly dhcp?: boolean | undefined;
  }[];
}

export function dhcpProblems({ vips, pools = [] }: DhcpParts): string[] {
  const problems: string[] = [];
  const clientIds = new Set<string>();
  for (const [index, vip] of vips.entries()) {
    if (vip?.dhcp === undefined) continue;
    const path = `spec.vips[${index}].dhcp`;
    const clientId = vip.dhcp.clientId.toLowerCase();
    if (ipFamily(vip.address) !== 4) problems.push(`${path}: needs an IPv4 address`);
    if (clientIds.has(clientId)) problems.push(`${path}.clientId: another VIP has the same one`);
    if ((vip.announce ?? 'arp') !== 'arp') problems.push(`${path}: needs announce: arp`);
    clientIds.add(clientId);
  }
  for (const [index, { addresses, dhcp, announce = 'arp' }] of pools.entries()) {
    if (dhcp && announce !== 'arp') problems.push(`spec.pools[${index}].dhcp: needs announce: arp`);
    const path = `spec.pools[${index}].addresses`;
    if (dhcp && addresses.length > 0) problems.push(`${path}: must be empty with dhcp: true`);
    if (!dhcp && addresses.length === 0)
      problems.push(`${path}: needs at least 1 item, unless the pool has dhcp: true`);
  }
  return problems;
}
