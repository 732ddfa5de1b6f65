/**
 * Ends a TCP connection of any program on this host (sock_diag, linux/inet_diag.h): the program
 * learns of it at once, and the other end by a reset that fits. What `ss -K` does.
 */
import { parseIp } from '../../base/ip.ts';
import { Errno, unless } from '../libc.ts';
import type { Endpoint } from './conntrack.ts';
import { AF_INET, AF_INET6 } from './rtnetlink.ts';
import { NetlinkSocket } from './socket.ts';

const NETLINK_SOCK_DIAG = 4;
const SOCK_DIAG_BY_FAMILY = 20;
const SOCK_DESTROY = 21;
const IPPROTO_TCP = 6;
const TCP_ESTABLISHED = 1;
const ALL_STATES = 0xffff_ffff;

/** struct inet_diag_req_v2, and the socket's cookie in it and in struct inet_diag_msg. */
const REQUEST_BYTES = 56;
const ID = 8;
const REQUEST_COOKIE = ID + 40;
const ANSWER_STATE = 1;
const ANSWER_COOKIE = 44;
const COOKIE_BYTES = 8;
const ANY_COOKIE = Buffer.alloc(COOKIE_BYTES, 0xff);

export class SocketDiag {
  readonly #socket = new NetlinkSocket(NETLINK_SOCK_DIAG);

  /** False where no program here has this end of a connection, or the kernel cannot end it. */
  destroy(own: Endpoint, other: Endpoint): boolean {
    const request = requestFor(own, other);
    let cookie: Buffer | null = null;
    const isKnown = unless([Errno.ENOENT], () => {
      const what = 'find the socket of a connection';
      const answer = this.#socket.ask({ type: SOCK_DIAG_BY_FAMILY, payload: request, what });
      // Where nobody has the connection, the kernel names whoever listens: that one must live.
      const isOpen = answer?.payload[ANSWER_STATE] === TCP_ESTABLISHED;
      if (isOpen) cookie = answer.payload.subarray(ANSWER_COOKIE, ANSWER_COOKIE + COOKIE_BYTES);
    });
    if (!isKnown || cookie === null) return false;
    request.set(cookie, REQUEST_COOKIE);
    return unless([Errno.ENOENT, Errno.EOPNOTSUPP], () =>
      this.#socket.acknowledge({
        type: SOCK_DESTROY,
        payload: request,
        what: 'delete a conntrack entry',
      }),
    );
  }

  close(): void {
    this.#socket.close();
  }
}

function requestFor(own: Endpoint, other: Endpoint): Buffer {
  const request = Buffer.alloc(REQUEST_BYTES);
  const [from, to] = [parseIp(own.address) ?? [], parseIp(other.address) ?? []];
  request.writeUInt8(from.length === 4 ? AF_INET : AF_INET6, 0);
  request.writeUInt8(IPPROTO_TCP, 1);
  request.writeUInt32LE(ALL_STATES, 4);
  request.writeUInt16BE(own.port, ID);
  request.writeUInt16BE(other.port, ID + 2);
  request.set(from, ID + 4);
  request.set(to, ID + 20);
  request.set(ANY_COOKIE, REQUEST_COOKIE);
  return request;
}
