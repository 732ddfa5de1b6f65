/**
 * Builds the table that keeps a host from becoming a router when Holdfast enables IP forwarding on
 * it (host/forwarding-sysctls.ts). It drops every forwarded packet that the kernel would not have
 * forwarded before, except those of Holdfast's own connections. Pure.
 */
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import { nftInterface, replaceTable, TABLE } from './nft.ts';
import { rulesIn } from './table-check.ts';
import type { TableScript } from './table-keeper.ts';

export const TRANSIT_TABLE = `${TABLE}_transit`;

/** Before the host's firewall (0), which thus sees no more packets than it did without Holdfast. */
const PRIORITY = -10;

export interface ForwardFilter {
  /** The addresses that Holdfast's connections have before NAT. */
  readonly destinations: readonly string[];
  /** The interfaces that forward IPv4 only for Holdfast. */
  readonly ipv4On: readonly string[];
  /**
   * If the host forwards IPv6 only for Holdfast, this lists the interfaces that are exceptions,
   * because they forward it anyway. Otherwise it is null.
   */
  readonly ipv6Except: readonly string[] | null;
  readonly bridges: readonly { readonly name: string; readonly mac: string }[];
}

/** Returns null if there is nothing to filter. */
export function forwardFilterScript(filter: ForwardFilter): TableScript | null {
  const { destinations, ipv4On, ipv6Except, bridges } = filter;
  const drops: string[] = [];
  if (ipv4On.length > 0) drops.push(`meta nfproto ipv4 iifname ${setOf(ipv4On)} drop`);
  if (ipv6Except !== null) {
    const others = ipv6Except.length === 0 ? '' : ` iifname != ${setOf(ipv6Except)}`;
    drops.push(`meta nfproto ipv6${others} drop`);
  }
  if (drops.length === 0) return null;
  const rules = [
    ...acceptOurs(4, destinations),
    ...acceptOurs(6, destinations),
    // With br_netfilter, the frames that a bridge only switches pass this hook too. Unlike a routed
    // packet, such a frame is not addressed to the bridge itself.
    ...bridges.map(({ name, mac }) => {
      const link = nftInterface(name);
      return `iifname ${link} oifname ${link} ether daddr != ${mac} accept`;
    }),
    ...drops,
  ];
  const body = `  chain forward {
    type filter hook forward priority ${PRIORITY}; policy accept;
${rules.map((rule) => `    ${rule}\n`).join('')}  }
`;
  return { text: replaceTable('inet', body, TRANSIT_TABLE), ruleCount: rulesIn(body) };
}

/**
 * Accepts both directions of our connections, and the ICMP errors about them. The rule requires
 * NAT, because a packet that is merely routed to a VIP on another host is not ours.
 */
function acceptOurs(family: IpFamily, destinations: readonly string[]): string[] {
  const addresses = destinations.filter((address) => ipFamily(address) === family);
  if (addresses.length === 0) return [];
  const ip = family === 4 ? 'ip' : 'ip6';
  const isTranslated = 'ct status & (snat | dnat) != 0';
  return [`${isTranslated} ct original ${ip} daddr { ${addresses.join(', ')} } accept`];
}

function setOf(links: readonly string[]): string {
  return `{ ${links.map(nftInterface).join(', ')} }`;
}
