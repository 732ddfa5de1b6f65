/** Tells the connections that pass through this host from those that begin or end on it. */
import { linkTo } from '../host/client-routes.ts';
import type { Connection } from '../netlink/conntrack.ts';
import { listAddresses } from '../netlink/rtnetlink.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';

/**
 * Matches masqueraded connections whose client and backend are both reached through one interface.
 * That excludes this host's processes and pods. The function caches routes, so use it for one dump.
 */
export function transitTest(socket: NetlinkSocket): (connection: Connection) => boolean {
  let links: Map<string, string | null> | undefined;
  const linkOf = (address: string): string | null => {
    // This host's own addresses are entered with no interface, because a route lookup would name
    // one for them too.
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
