/**
 * Lists and destroys the TCP sockets of all local processes, like `ss` and `ss -K` (sock_diag,
 * linux/inet_diag.h). When a socket is destroyed, its process gets an error immediately, and its
 * peer gets a valid reset.
 */
import { formatIp, parseIp } from '../../base/ip.ts';
import type { Work } from '../../base/slices.ts';
import {
  IPPROTO_TCP,
  NETLINK_SOCK_DIAG,
  SOCK_DIAG_BY_FAMILY,
  TCP_ESTABLISHED,
} from '../constants.ts';
import { Errno, resultUnless, unless } from '../libc.ts';
import type { Endpoint } from './conntrack.ts';
import { attribute } from './message.ts';
import { AF_INET, AF_INET6 } from './rtnetlink.ts';
import { NetlinkSocket } from './socket.ts';

const SOCK_DESTROY = 21;
const ALL_STATES = 0xffff_ffff;

/**
 * The size of struct inet_diag_req_v2, and the offsets of fields in that request and in the reply,
 * struct inet_diag_msg. A *cookie* is the kernel's unique ID for a socket.
 */
const REQUEST_BYTES = 56;
const ID = 8;
const REQUEST_COOKIE = ID + 40;
const ANSWER_STATE = 1;
const ANSWER_COOKIE = 44;
const COOKIE_BYTES = 8;
const ANY_COOKIE = Buffer.alloc(COOKIE_BYTES, 0xff);

const ANSWER_ID = 4;
const ID_BYTES = 48;
/** All states but TIME_WAIT, CLOSE and LISTEN. */
const CONNECTED_STATES = 0xfff & ~((1 << 6) | (1 << 7) | (1 << 10));
const INET_DIAG_REQ_BYTECODE = 1;
const INET_DIAG_BC_JMP = 1;
const INET_DIAG_BC_D_COND = 8;
const OP_BYTES = 4;
/**
 * Limits the addresses in one dump's filter, because the kernel compares every socket with each
 * address.
 */
const ADDRESSES_PER_DUMP = 128;

export class SocketDiag {
  readonly #socket = new NetlinkSocket(NETLINK_SOCK_DIAG);

  /**
   * Destroys the local socket that is connected from `own` to `other`. Returns false if there is no
   * such socket, or if the kernel cannot destroy it.
   */
  destroy(own: Endpoint, other: Endpoint): boolean {
    const request = requestFor(own, other);
    const what = 'find the socket of a connection';
    const query = { type: SOCK_DIAG_BY_FAMILY, payload: request, what };
    const answer = resultUnless([Errno.ENOENT], () => this.#socket.ask(query))?.payload;
    // If no connection matches, the kernel returns the listener, which must not be destroyed.
    if (answer?.[ANSWER_STATE] !== TCP_ESTABLISHED) return false;
    request.set(answer.subarray(ANSWER_COOKIE, ANSWER_COOKIE + COOKIE_BYTES), REQUEST_COOKIE);
    return unless([Errno.ENOENT, Errno.EOPNOTSUPP], () =>
      this.#socket.acknowledge({
        type: SOCK_DESTROY,
        payload: request,
        what: 'abort a connection',
      }),
    );
  }

  /** Throws if the kernel cannot list TCP sockets, which it can be built without. */
  requireTcp(): void {
    const payload = listRequest(AF_INET, 0);
    this.#socket.dump({ type: SOCK_DIAG_BY_FAMILY, payload, what: 'list sockets' });
  }

  /** Visits both ends of each connected socket. Yields to the event loop after each page. */
  async connected(visit: (own: Endpoint, other: Endpoint) => void): Promise<void> {
    for (const family of [AF_INET, AF_INET6]) {
      const payload = listRequest(family, CONNECTED_STATES);
      const request = { type: SOCK_DIAG_BY_FAMILY, payload, what: 'list sockets' };
      await this.#socket.dumpInTurns(request, (socket) => {
        const id = socket.payload.subarray(ANSWER_ID);
        // An IPv6 socket shows the ends of an IPv4 connection as mapped addresses.
        const addressAt = (at: number): string =>
          formatIp(id.subarray(at, at + (family === AF_INET ? 4 : 16))).replace(/^::ffff:/, '');
        visit(
          { address: addressAt(4), port: id.readUInt16BE(0) },
          { address: addressAt(20), port: id.readUInt16BE(2) },
        );
      });
    }
  }

  /** Aborts the connections that have one of these addresses at both ends. */
  *destroyLooped(addresses: readonly string[]): Work {
    for (let at = 0; at < addresses.length; at += ADDRESSES_PER_DUMP) {
      const filter = destinationFilter(addresses.slice(at, at + ADDRESSES_PER_DUMP));
      // IPv6 sockets can have IPv4 connections too.
      for (const family of [AF_INET, AF_INET6]) yield* this.#destroyLooped(family, filter);
    }
  }

  *#destroyLooped(family: number, filter: Buffer): Work {
    const request = listRequest(family, CONNECTED_STATES);
    const payload = Buffer.concat([request, attribute(INET_DIAG_REQ_BYTECODE, filter)]);
    const sockets = this.#socket.dump({ type: SOCK_DIAG_BY_FAMILY, payload, what: 'list sockets' });
    yield;
    for (const socket of sockets) {
      const id = socket.payload.subarray(ANSWER_ID, ANSWER_ID + ID_BYTES);
      if (!id.subarray(4, 20).equals(id.subarray(20, 36))) continue;
      request.set(id, ID);
      unless([Errno.ENOENT], () =>
        this.#socket.acknowledge({ type: SOCK_DESTROY, payload: request, what: 'abort a socket' }),
      );
      yield;
    }
  }

  close(): void {
    this.#socket.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

function listRequest(family: number, states: number): Buffer {
  const request = Buffer.alloc(REQUEST_BYTES);
  request.set([family, IPPROTO_TCP]);
  request.writeUInt32LE(states, 4);
  return request;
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

/**
 * Builds a filter, in inet_diag bytecode, for the sockets that are connected to one of `addresses`.
 * In that bytecode, a jump to the program's end accepts a socket, and a jump past the end rejects
 * it.
 */
function destinationFilter(addresses: readonly string[]): Buffer {
  const op = (code: number, yes: number, no: number): Uint8Array =>
    Uint8Array.of(code, yes, no & 0xff, no >> 8);
  return addresses.reduce((rest, address) => {
    const bytes = parseIp(address) ?? new Uint8Array(4);
    // struct inet_diag_hostcond: family, prefix length, any port, address.
    const family = bytes.length === 4 ? AF_INET : AF_INET6;
    const condition = Uint8Array.of(family, bytes.length * 8, 0, 0, 255, 255, 255, 255, ...bytes);
    const length = OP_BYTES + condition.length;
    const accept =
      rest.length === 0 ? [] : [op(INET_DIAG_BC_JMP, OP_BYTES, OP_BYTES + rest.length)];
    return Buffer.concat([
      op(INET_DIAG_BC_D_COND, length, length + OP_BYTES),
      condition,
      ...accept,
      rest,
    ]);
  }, Buffer.alloc(0));
}
