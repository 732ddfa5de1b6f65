/**
 * Resets an idle client whose connection this host has ended. A valid reset needs the connection's
 * sequence numbers, which are not known here. So this module sends the client a *nudge*: a TCP
 * segment outside its window, from the address that it is connected to. The client replies with an
 * ACK (RFC 9293 section 3.10.7.4). This host's kernel has no such connection, and answers the ACK
 * with a valid reset.
 */
import { parseIp } from '../../base/ip.ts';
import { IPPROTO_RAW } from '../constants.ts';
import { closeFd, sendTo, socket } from '../libc.ts';
import { AF_INET, AF_INET6 } from '../netlink/rtnetlink.ts';
import { socketAddress } from '../sockets/socket-address.ts';
import { encodeSegment, TcpFlag } from './self-test-packets.ts';

/** SOCK_RAW | SOCK_CLOEXEC | SOCK_NONBLOCK */
const SOCKET_TYPE = 3 | 0x80000 | 0x800;

export interface Silent {
  readonly to: { readonly address: string; readonly port: number };
  readonly client: { readonly address: string; readonly port: number };
}

/**
 * Nudges the clients of these connections, which must all be of one address family. A lost nudge is
 * not sent again, because the client's next keepalive also gets a reset.
 */
export function nudge(connections: readonly Silent[]): void {
  const [first] = connections;
  if (first === undefined) return;
  const isV4 = parseIp(first.client.address)?.length === 4;
  const fd = socket(isV4 ? AF_INET : AF_INET6, SOCKET_TYPE, IPPROTO_RAW);
  if (fd < 0) return;
  for (const { to, client } of connections) {
    const packet = encodeSegment({
      from: to.address,
      fromPort: to.port,
      to: client.address,
      toPort: client.port,
      flags: TcpFlag.ack,
      sequence: 0,
      acknowledges: 0,
    });
    const where = socketAddress(client.address, 0);
    sendTo(fd, packet, packet.length, 0, where, where.length);
  }
  closeFd(fd);
}
