/** Tells the connections that pass through this host from those that begin or end on it. */
import { linkTo } from '../host/client-routes.ts';
import type { Connection } from '../netlink/conntrack.ts';
import { listAddresses } from '../netlink/rtnetlink.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';

/**
 * Returns a test for connections that only pass through this host: they are masqueraded, and both
 * client and backend are reached through the same interface. Connections of this host's own
 * processes and pods do not match. The test caches its route lookups, so create a new one for each
 * conntrack dump.
 */
export function transitTest(socket: NetlinkSocket): (connection: Connection) => boolean {
  let links: Map<string, string | null> | undefined;
  const linkOf = (address: string): string | null => {
    // This host's own addresses are recorded as having no interface. A route lookup would name an
    // interface for them too, and they could then be mistaken for other hosts.
    links ??= new Map(listAddresses(socket).map((row) => [row.address, null]));
    if (!links.has(address)) links.set(address, linkTo(socket, address));
    return links.get(address) ?? null;
  };
  return ({ client, answers, returnsTo }) => {
    if (returnsTo.address === client.address) return false;
    const link = linkOf(client.address);
    return link !== null && link === linkOf(answers.address);
  };
}
