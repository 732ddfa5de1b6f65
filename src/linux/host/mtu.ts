/**
 * Detects a backend whose MTU is larger than this host's on the same link. On the kernel data paths
 * the client negotiates its MSS with the backend, but sends its packets to the holder, whose NIC
 * drops oversized frames without an ICMP error: handshakes succeed and large requests hang.
 */
import { parseIp } from '../../base/ip.ts';
import { linkAt, routeTo } from '../netlink/rtnetlink.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';

const TCP_IPV4_HEADER_BYTES = 40;
const TCP_IPV6_HEADER_BYTES = 60;

/**
 * Describes the mismatch between the backend's MTU and this host's, or returns null if none is
 * found.
 *
 * @param mss the maximum segment size in the backend's SYN-ACK, from which its MTU is derived
 */
export function mtuMismatch(socket: NetlinkSocket, backend: string, mss = 0): string | null {
  const address = parseIp(backend);
  const route = address && routeTo(socket, address, null);
  // Only a backend on this host's own link is compared. A backend behind a router is on another
  // link, which may have a larger MTU.
  if (address === null || route === null || route.gateway !== null) return null;
  const link = linkAt(socket, route.index);
  const mtu = mss + (address.length === 4 ? TCP_IPV4_HEADER_BYTES : TCP_IPV6_HEADER_BYTES);
  if (link?.mtu == null || mtu <= link.mtu) return null;
  return (
    `${link.name} has MTU ${link.mtu} but backend ${backend} has MTU ${mtu}, so this host would ` +
    'drop large packets (set the same MTU on all hosts)'
  );
}
