/**
 * Lists and deletes conntrack entries (ctnetlink, linux/netfilter/nfnetlink_conntrack.h). A
 * listing, or *dump*, yields to the event loop after each page. The table may be large, and reading
 * it in one go could keep the agent from renewing its lease in time.
 */

import { formatIp, type IpFamily, ipFamily, parseIp } from '../../base/ip.ts';
import { serial } from '../../base/serial.ts';
import { inOwnTurn, nextTurn } from '../../base/slices.ts';
import type { Protocol } from '../../lb/ports.ts';
import { NLA_F_NESTED } from '../constants.ts';
import { readSetting } from '../host/sysctls.ts';
import { Errno, unless } from '../libc.ts';
import { NETLINK_NETFILTER } from '../nftables/nft.ts';
import { AF_INET, AF_INET6 } from '../sockets/socket-address.ts';
import { attribute, decodeAttributes, visitAttributes } from './message.ts';
import { type NetlinkRequest, NetlinkSocket } from './socket.ts';

const IPCTNL_MSG_CT_GET = (1 << 8) | 1;
const IPCTNL_MSG_CT_DELETE = (1 << 8) | 2;
const CTA_TUPLE_ORIG = 1;
const CTA_TUPLE_REPLY = 2;
const CTA_STATUS = 3;
const CTA_PROTOINFO = 4;
const CTA_TIMEOUT = 7;
const CTA_ID = 12;
const CTA_ZONE = 18;
const CTA_FILTER = 25;
const CTA_STATUS_MASK = 26;
const CTA_TUPLE_IP = 1;
const CTA_TUPLE_PROTO = 2;
const CTA_TUPLE_ZONE = 3;
const CTA_IP_V4_SRC = 1;
const CTA_IP_V4_DST = 2;
const CTA_IP_V6_SRC = 3;
const CTA_IP_V6_DST = 4;
const CTA_PROTO_NUM = 1;
const CTA_PROTO_SRC_PORT = 2;
const CTA_PROTO_DST_PORT = 3;
const CTA_PROTOINFO_TCP = 1;
const CTA_PROTOINFO_TCP_STATE = 1;
/**
 * A dump's filter has flags that say which fields of a connection's tuple to compare
 * (net/netfilter/nf_internals.h). We use the destination address and the protocol.
 */
const CTA_FILTER_ORIG_FLAGS = 1;
const CTA_FILTER_REPLY_FLAGS = 2;
const FILTER_IP_DST = 1 << 1;
const FILTER_PROTO_NUM = 1 << 3;
/** Bits in the last byte of an entry's status (IPS_… of linux/netfilter/nf_conntrack_common.h). */
const SEEN_REPLY = 1 << 1;
const ASSURED = 1 << 2;
const DST_NAT = 1 << 5;
/** The TCP states of a closed connection (linux/netfilter/nf_conntrack_tcp.h). */
const TCP_CONNTRACK_TIME_WAIT = 7;
const TCP_CONNTRACK_CLOSE = 8;
const PROTOCOL_NUMBERS: Readonly<Record<Protocol, number>> = { tcp: 6, udp: 17 };
/** Entries deleted per turn of the event loop. */
const DELETIONS_PER_TURN = 64;

export interface Endpoint {
  readonly address: string;
  readonly port: number;
}

/**
 * The state of a conntrack entry.
 * - `open`: the connection can carry data.
 * - `reset`: a TCP reset has ended it, and the entry stays for ten seconds. If the server sent the
 *   reset, a new SYN with the same addresses and ports reopens the entry, and is translated in the
 *   same way as before (nf_conntrack_proto_tcp.c).
 * - `closed`: the entry only waits to expire.
 */
export type ConnectionState = 'open' | 'reset' | 'closed';

export interface Connection {
  readonly protocol: Protocol;
  readonly client: Endpoint;
  /** The original destination. */
  readonly to: Endpoint;
  /** The source of replies, which differs from `to` after DNAT. */
  readonly answers: Endpoint;
  /** The destination of replies, which differs from the client after SNAT. */
  readonly returnsTo: Endpoint;
  readonly state: ConnectionState;
  /** This host has seen a reply. */
  readonly isAnswered: boolean;
  /** For UDP: packets have followed the first exchange, so this is a stream. */
  readonly isAssured?: boolean;
  /** The entry is in a conntrack zone other than 0, such as one of Open vSwitch. */
  readonly hasZone?: boolean;
  /** The time until the entry expires if it stays idle. */
  readonly secondsLeft: number;
  /** Identifies this entry to the kernel. */
  readonly key: Uint8Array;
  /**
   * The zone, and the addresses and ports of the original direction, encoded for the kernel. Unlike
   * `key`, this also matches a later entry with the same addresses and ports.
   */
  readonly ends: Uint8Array;
}

/**
 * The kernel can filter a dump for only one address, so listing several addresses takes either one
 * filtered dump for each, or one dump of the whole table. With more addresses than this, the whole
 * table is always dumped.
 */
const MAX_FILTERED = 8;
/**
 * The fixed cost of a dump, used to choose between several filtered dumps and one of the whole
 * table. Even a filtered dump makes the kernel walk all hash buckets. That takes as long as this
 * process needs to skip this many unwanted entries.
 */
const ENTRIES_PER_DUMP = 4_000;

type ConnectionTest = (connection: Connection, protocol: Protocol) => boolean;

/**
 * The filters on an entry's status bits that a dump can ask for. Kernels before 5.15 ignore them,
 * so `has` repeats each test in this process.
 */
const selections = {
  answered: { mask: SEEN_REPLY, status: SEEN_REPLY, has: (it: Connection) => it.isAnswered },
  unanswered: { mask: SEEN_REPLY, status: 0, has: (it: Connection) => !it.isAnswered },
  translated: { mask: DST_NAT, status: DST_NAT, has: isTranslated },
  'unanswered, untranslated': {
    mask: SEEN_REPLY | DST_NAT,
    status: 0,
    has: (it: Connection) => !it.isAnswered && !isTranslated(it),
  },
} as const;

/** Whether DNAT has changed the connection's destination address. */
export function isTranslated({ to, answers }: Connection): boolean {
  return to.address !== answers.address;
}

/** Returns whether the connection is to be deleted. */
type Visitor = (connection: Connection) => boolean;

/** A dump that has not started. Requests for other addresses can still join it. */
interface Listing {
  readonly visitors: Map<string, Visitor>;
  readonly done: Promise<void>;
}

export class Conntrack {
  readonly #socket = new NetlinkSocket(NETLINK_NETFILTER);
  /**
   * Deletions have a socket of their own, because the socket that lists entries is busy until its
   * dump has ended.
   */
  readonly #ending = new NetlinkSocket(NETLINK_NETFILTER);
  /** Serializes dumps. */
  readonly #inTurn = serial();
  /** The dumps that have not started yet, by address family and protocol. */
  readonly #waiting = new Map<string, Listing>();

  /** Calls `onConnection` for each connection whose original destination is `address`. */
  to(
    address: string,
    protocol: Protocol,
    onConnection: (connection: Connection) => void,
  ): Promise<void> {
    return this.#visit(address, protocol, (connection) => {
      onConnection(connection);
      return false;
    });
  }

  /**
   * Deletes the connections to `address` for which `fits` is true, and returns them. `fits` should
   * leave out closed connections: they expire by themselves, and after a busy minute there would be
   * thousands to delete.
   */
  async end(
    address: string,
    protocol: Protocol,
    fits: (connection: Connection) => boolean,
  ): Promise<readonly Connection[]> {
    const found: Connection[] = [];
    await this.#visit(address, protocol, (connection) => {
      if (!fits(connection)) return false;
      found.push(connection);
      return true;
    });
    return found;
  }

  /** Deletes the matching TCP and UDP connections in the families of `addresses`. */
  endMatching(addresses: ReadonlySet<string>, fits: ConnectionTest): Promise<void> {
    return this.#inTurn(async () => {
      for (const { request, match } of familyListings(addresses, fits)) {
        const found: Connection[] = [];
        await inOwnTurn(() =>
          this.#socket.dumpInTurns(request, ({ payload }) => void found.push(...match(payload))),
        );
        await this.#drop(found);
      }
    });
  }

  /**
   * The TCP and UDP connections that have the status `among` and that `fits` selects.
   *
   * @param destinations if given, entries for other addresses are skipped without being decoded
   */
  find(
    family: IpFamily,
    among: keyof typeof selections,
    fits: ConnectionTest,
    destinations?: readonly string[],
  ): Promise<readonly Connection[]> {
    const wanted = destinations && new Set(destinations.map(rawAddress));
    const { mask, status, has } = selections[among];
    const payload = Buffer.concat([
      header(family === 6 ? AF_INET6 : AF_INET),
      attribute(CTA_STATUS, Uint8Array.of(0, 0, 0, status)),
      attribute(CTA_STATUS_MASK, Uint8Array.of(0, 0, 0, mask)),
    ]);
    const request = { type: IPCTNL_MSG_CT_GET, payload, what: `list ${among} connections` };
    return this.#inTurn(async () => {
      const found: Connection[] = [];
      await inOwnTurn(() =>
        this.#socket.dumpInTurns(request, (message) => {
          if (wanted?.has(destinationOf(message.payload)) === false) return;
          for (const protocol of ['tcp', 'udp'] as const) {
            const it = decodeConnection(message.payload, PROTOCOL_NUMBERS[protocol]);
            if (it !== null && has(it) && fits(it, protocol)) found.push(it);
          }
        }),
      );
      return found;
    });
  }

  /** Deletes exactly these entries, and not newer ones with the same tuples. */
  drop(connections: readonly Connection[]): Promise<void> {
    return this.#inTurn(() => this.#drop(connections));
  }

  /**
   * Deletes any entries that have been created for the same addresses and ports since these
   * connections were ended.
   */
  forget(connections: readonly Connection[]): void {
    for (const { ends } of connections) deleteEntry(this.#ending, ends);
  }

  async #drop(connections: readonly Connection[]): Promise<void> {
    for (const [index, { key }] of connections.entries()) {
      if (index % DELETIONS_PER_TURN === 0) await nextTurn();
      deleteEntry(this.#ending, key);
    }
  }

  close(): void {
    void this.#inTurn(async () => {
      this.#socket.close();
      this.#ending.close();
    });
  }

  #visit(address: string, protocol: Protocol, visitor: Visitor): Promise<void> {
    const key = `${ipFamily(address)} ${protocol}`;
    const waiting = this.#waiting.get(key);
    if (waiting !== undefined && !waiting.visitors.has(address)) {
      waiting.visitors.set(address, visitor);
      return waiting.done;
    }
    const visitors = new Map([[address, visitor]]);
    // The dump gets a turn of the event loop to itself, so that it does not add to other work that
    // blocks the thread. Even a dump of an empty table can take the kernel 10 ms.
    const done = this.#inTurn(() =>
      inOwnTurn(() => {
        if (this.#waiting.get(key)?.visitors === visitors) this.#waiting.delete(key);
        return this.#list(visitors, protocol);
      }),
    );
    this.#waiting.set(key, { visitors, done });
    return done;
  }

  async #list(visitors: ReadonlyMap<string, Visitor>, protocol: Protocol): Promise<void> {
    const wanted = PROTOCOL_NUMBERS[protocol];
    const addresses = [...visitors.keys()];
    const unwanted: Connection[] = [];
    const groups = sharesDump(addresses) ? [addresses] : addresses.map((it) => [it]);
    const list = (group: readonly string[]): Promise<void> => {
      const listed = new Set(group.map(rawAddress));
      const payload = listRequest(group, wanted);
      const request = { type: IPCTNL_MSG_CT_GET, payload, what: 'list the connections of a VIP' };
      return this.#socket.dumpInTurns(request, (message) => {
        // Check the destination even if the kernel was asked to filter by it, because kernels
        // before 5.8 ignore the filter.
        if (!listed.has(destinationOf(message.payload))) return;
        const connection = decodeConnection(message.payload, wanted);
        if (connection === null) return;
        if (visitors.get(connection.to.address)?.(connection) === true) unwanted.push(connection);
      });
    };
    for (const [at, group] of groups.entries()) {
      await (at === 0 ? list(group) : inOwnTurn(() => list(group)));
    }
    await this.#drop(unwanted);
  }
}

/**
 * Like {@link Conntrack.endMatching}, but blocks the thread. It is for use while an agent starts or
 * stops. Returns how many entries were deleted.
 */
export function endMatchingSync(
  socket: NetlinkSocket,
  addresses: ReadonlySet<string>,
  fits: ConnectionTest,
  beforeDeletion?: (ofOneFamily: readonly Connection[]) => void,
): number {
  let count = 0;
  for (const { request, match } of familyListings(addresses, fits)) {
    const found = socket.dump(request).flatMap(({ payload }) => match(payload));
    beforeDeletion?.(found);
    for (const { key } of found) deleteEntry(socket, key);
    count += found.length;
  }
  return count;
}

interface FamilyListing {
  readonly request: NetlinkRequest;
  readonly match: (payload: Buffer) => Connection[];
}

function familyListings(addresses: ReadonlySet<string>, fits: ConnectionTest): FamilyListing[] {
  const families = new Set([...addresses].map((it) => (ipFamily(it) === 6 ? AF_INET6 : AF_INET)));
  const match = (payload: Buffer): Connection[] =>
    (['tcp', 'udp'] as const).flatMap((protocol) => {
      const connection = decodeConnection(payload, PROTOCOL_NUMBERS[protocol]);
      return connection !== null && fits(connection, protocol) ? connection : [];
    });
  return [...families].map((family) => ({
    request: { type: IPCTNL_MSG_CT_GET, payload: header(family), what: 'list all connections' },
    match,
  }));
}

function deleteEntry(socket: NetlinkSocket, payload: Uint8Array): void {
  const request = { type: IPCTNL_MSG_CT_DELETE, payload, what: 'delete a conntrack entry' };
  unless([Errno.ENOENT], () => socket.acknowledge(request));
}

/** Whether one dump of the whole table is faster than a filtered one for each address. */
function sharesDump([first = '', ...others]: readonly string[]): boolean {
  if (others.length === 0 || others.length >= MAX_FILTERED || ipFamily(first) === 6) return true;
  try {
    const entries = Number(readSetting('net/netfilter/nf_conntrack_count'));
    return entries < others.length * ENTRIES_PER_DUMP;
  } catch {
    // conntrack's size cannot be read because its kernel module is not loaded yet. The table is
    // then empty, so one dump of all of it is fastest.
    return true;
  }
}

/**
 * Encodes a dump request. The kernel can filter for only one destination address, so a request for
 * several filters by protocol alone.
 */
function listRequest([address = '', ...others]: readonly string[], protocol: number): Buffer {
  const bytes = parseIp(address) ?? new Uint8Array(4);
  const isV4 = bytes.length === 4;
  const flags = Buffer.alloc(4);
  // Filter by address only for IPv4. Given an IPv6 address, kernels up to at least 6.18 invert the
  // filter, and list all entries except the wanted ones.
  flags.writeUInt32LE(FILTER_PROTO_NUM | (isV4 && others.length === 0 ? FILTER_IP_DST : 0));
  return Buffer.concat([
    header(isV4 ? AF_INET : AF_INET6),
    nested(
      CTA_TUPLE_ORIG,
      nested(CTA_TUPLE_IP, attribute(isV4 ? CTA_IP_V4_DST : CTA_IP_V6_DST, bytes)),
      nested(CTA_TUPLE_PROTO, attribute(CTA_PROTO_NUM, Uint8Array.of(protocol))),
    ),
    nested(
      CTA_FILTER,
      attribute(CTA_FILTER_ORIG_FLAGS, flags),
      attribute(CTA_FILTER_REPLY_FLAGS, Buffer.alloc(4)),
    ),
  ]);
}

/** struct nfgenmsg */
function header(family: number): Uint8Array {
  return Uint8Array.of(family, 0, 0, 0);
}

function nested(type: number, ...attributes: readonly Uint8Array[]): Buffer {
  return attribute(type | NLA_F_NESTED, Buffer.concat(attributes));
}

/** An address as raw bytes in a Latin-1 string, the form that {@link destinationOf} returns. */
export function rawAddress(address: string): string {
  return Buffer.from(parseIp(address) ?? []).toString('latin1');
}

/**
 * The entry's original destination address, as raw bytes in a Latin-1 string. This is much faster
 * than decoding the entry, so it is used to skip unwanted entries.
 */
function destinationOf(bytes: Buffer): string {
  const types = [
    CTA_TUPLE_ORIG,
    CTA_TUPLE_IP,
    bytes[0] === AF_INET ? CTA_IP_V4_DST : CTA_IP_V6_DST,
  ];
  let destination = '';
  const search = (depth: number, offset: number, limit: number): void => {
    const visit = (type: number, start: number, end: number): void => {
      if (type !== types[depth]) return;
      if (depth < types.length - 1) search(depth + 1, start, end);
      else destination = bytes.toString('latin1', start, end);
    };
    visitAttributes(bytes, offset, visit, limit);
  };
  search(0, 4, bytes.length);
  return destination;
}

/** Null if the entry belongs to a protocol other than `protocol`, or cannot be decoded. */
function decodeConnection(bytes: Buffer, protocol: number): Connection | null {
  if (bytes.length < 4) return null;
  const attributes = decodeAttributes(bytes.subarray(4));
  const original = attributes.get(CTA_TUPLE_ORIG);
  const to = original && decodeTuple(original, protocol);
  const reply = attributes.get(CTA_TUPLE_REPLY);
  const answers = reply && decodeTuple(reply, protocol);
  if (!original || !to || !answers) return null;
  const id = attributes.get(CTA_ID);
  // A deletion that names no zone looks only in zone 0. A zone that applies to just one direction
  // is part of that direction's tuple, and so needs no attribute of its own.
  const zone = attributes.get(CTA_ZONE);
  const ends = Buffer.concat([
    header(bytes.readUInt8(0)),
    nested(CTA_TUPLE_ORIG, original),
    ...(zone ? [attribute(CTA_ZONE, zone)] : []),
  ]);
  // The key includes the entry's ID. Otherwise a deletion by this key could hit a newer connection
  // with the same addresses and ports.
  const key = id === undefined ? ends : Buffer.concat([ends, attribute(CTA_ID, id)]);
  const state = stateOf(attributes.get(CTA_PROTOINFO));
  return {
    protocol: protocol === PROTOCOL_NUMBERS.tcp ? 'tcp' : 'udp',
    client: to.source,
    to: to.destination,
    answers: answers.source,
    returnsTo: answers.destination,
    hasZone: zone !== undefined || to.hasZone,
    state,
    key,
    ends,
    isAnswered: ((attributes.get(CTA_STATUS)?.[3] ?? 0) & SEEN_REPLY) !== 0,
    isAssured: ((attributes.get(CTA_STATUS)?.[3] ?? 0) & ASSURED) !== 0,
    secondsLeft: attributes.get(CTA_TIMEOUT)?.readUInt32BE(0) ?? 0,
  };
}

function stateOf(info: Buffer | undefined): ConnectionState {
  const tcp = info && decodeAttributes(info).get(CTA_PROTOINFO_TCP);
  const state = (tcp && decodeAttributes(tcp).get(CTA_PROTOINFO_TCP_STATE)?.[0]) ?? 0;
  if (state === TCP_CONNTRACK_CLOSE) return 'reset';
  return state < TCP_CONNTRACK_TIME_WAIT ? 'open' : 'closed';
}

function decodeTuple(
  bytes: Buffer,
  protocol: number,
): { readonly source: Endpoint; readonly destination: Endpoint; readonly hasZone: boolean } | null {
  const tuple = decodeAttributes(bytes);
  const ip = tuple.get(CTA_TUPLE_IP);
  const ports = tuple.get(CTA_TUPLE_PROTO);
  if (ip === undefined || ports === undefined) return null;
  const addresses = decodeAttributes(ip);
  const numbers = decodeAttributes(ports);
  const from = addresses.get(CTA_IP_V4_SRC) ?? addresses.get(CTA_IP_V6_SRC);
  const to = addresses.get(CTA_IP_V4_DST) ?? addresses.get(CTA_IP_V6_DST);
  const fromPort = numbers.get(CTA_PROTO_SRC_PORT);
  const toPort = numbers.get(CTA_PROTO_DST_PORT);
  if (numbers.get(CTA_PROTO_NUM)?.[0] !== protocol) return null;
  if (!from || !to || !fromPort || !toPort) return null;
  return {
    source: { address: formatIp(from), port: fromPort.readUInt16BE(0) },
    destination: { address: formatIp(to), port: toPort.readUInt16BE(0) },
    hasZone: tuple.has(CTA_TUPLE_ZONE),
  };
}
