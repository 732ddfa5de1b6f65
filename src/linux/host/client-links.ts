/** The interfaces on which clients of a VIP can arrive. */

import { RT_SCOPE_UNIVERSE } from '../constants.ts';
import { listAddresses, listLinks } from '../netlink/rtnetlink.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';

export interface ClientLink {
  readonly name: string;
  readonly index: number;
}

/**
 * Returns all interfaces except loopback and the host's ends of pod interfaces. Linux accepts
 * packets for a VIP on any interface, so a firewall rule for a second NIC or a VPN affects the
 * VIP's clients too.
 * @param vipLinks the VIPs' interfaces. They are always included, although in a container they can
 *   be veths without an address, like pod interfaces.
 */
export function clientLinks(
  socket: NetlinkSocket,
  vipLinks: readonly string[] = [],
): readonly ClientLink[] {
  const addresses = listAddresses(socket).filter(({ scope }) => scope === RT_SCOPE_UNIVERSE);
  const addressed = new Set(addresses.map(({ index }) => index));
  return listLinks(socket)
    .filter(({ loopback }) => !loopback)
    .filter(({ index, name, isPair }) => !isPair || addressed.has(index) || vipLinks.includes(name))
    .map(({ name, index }) => ({ name, index }));
}
