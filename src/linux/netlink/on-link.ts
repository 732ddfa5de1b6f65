/**
 * Finds the subnet of an IPv6 address that was assigned as a /128, as DHCPv6 does. The link's
 * prefix then exists only as a route (RFC 5942).
 */
import { inSubnet, parseIp } from '../../base/ip.ts';
import type { LinkAddress } from '../../vip/ports.ts';
import { type AddressRow, routeTo } from './rtnetlink.ts';
import type { NetlinkSocket } from './socket.ts';

/**
 * Limits the route lookups per link, because other software may put thousands of /128 addresses on
 * it.
 */
const MAX_LOOKUPS = 8;

/**
 * Returns one interface's addresses with corrected prefix lengths. A /128 address that lies in none
 * of the interface's subnets gets the prefix length of the on-link route that covers it.
 */
export function withOnLinkPrefixes(
  socket: NetlinkSocket,
  rows: readonly AddressRow[],
  isIgnored: (row: AddressRow) => boolean,
): LinkAddress[] {
  const isInSubnet = (address: string): boolean =>
    rows.some((it) => it.prefixLength < 128 && inSubnet(address, it.address, it.prefixLength));
  let lookups = 0;
  return rows.map((row) => {
    const { address, prefixLength } = row;
    const isBare =
      prefixLength === 128 && !isIgnored(row) && lookups++ < MAX_LOOKUPS && !isInSubnet(address);
    return { address, prefixLength: isBare ? onLinkPrefixLength(socket, row) : prefixLength };
  });
}

/**
 * The prefix length of the on-link route that covers an address, or 128 if there is none. A route
 * lookup for the address itself would only find the kernel's `local` route for it, so nearby
 * addresses are looked up instead. Several are tried, because a nearby address may be on this host
 * too.
 */
function onLinkPrefixLength(socket: NetlinkSocket, { address, index }: AddressRow): number {
  for (const bit of [0x80, 0x08, 0x01]) {
    const nearby = parseIp(address)?.map((byte, at) => (at === 15 ? byte ^ bit : byte));
    const route = nearby && routeTo(socket, nearby, index);
    if (route?.index !== index || route.gateway !== null) continue;
    if (route.prefixLength > 0 && route.prefixLength < 128) return route.prefixLength;
  }
  return 128;
}
