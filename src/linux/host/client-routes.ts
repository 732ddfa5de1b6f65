/**
 * Checks that clients' packets are still routable after NAT, because the kernel routes by the
 * translated addresses. With source-based routing (`ip rule add from …`), a backend's replies may
 * leave by another interface than the VIP's. A strict rp_filter may drop even the first packet, and
 * forwarding may be disabled per interface. The check queries the kernel's routes for a few
 * representative clients, and sends no packets.
 */

import { formatIp, type IpFamily, ipFamily, parseIp } from '../../base/ip.ts';
import { optionalText } from '../../base/optional-files.ts';
import { nextTurn } from '../../base/slices.ts';
import {
  RT_SCOPE_UNIVERSE,
  RTA_DST,
  RTA_TABLE,
  RTM_F_FIB_MATCH,
  RTM_GETROUTE,
  RTN_UNICAST,
} from '../constants.ts';
import { Errno, interfaceName, KernelError } from '../libc.ts';
import { attribute, decodeAttributes, u32 } from '../netlink/message.ts';
import { afOf, HEADER_BYTES, listRules } from '../netlink/routing-rules.ts';
import {
  type AddressRow,
  AF_INET,
  AF_INET6,
  decodeHops,
  type Hop,
  listAddresses,
  routeTo,
} from '../netlink/rtnetlink.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';

/** linux/rtnetlink.h */
const RTA_SRC = 2;
const RTA_IIF = 3;
/** The errors of a route lookup that `rp_filter` rejects: EXDEV, or EINVAL in newer kernels. */
const REFUSALS_OF_RP_FILTER: readonly number[] = [18, Errno.EINVAL];
/**
 * At most this many routes are checked in each table that a rule selects by source address. The
 * limit is rarely reached, because only routers have larger tables.
 */
const ROUTES_MAX = 64;
const BACKENDS_PER_TURN = 16;

/** An arbitrary client that matches only the default route: a documentation address. */
export const ARBITRARY_CLIENT = { 4: '192.0.2.1', 6: '2001:db8::1' } as const;

/**
 * Why some client of `vip` would get no reply from one of `backends`, or null.
 *
 * @param socket must filter its dumps, because a host may have a million routes
 */
export async function detour(
  socket: NetlinkSocket,
  vip: string,
  backends: readonly string[],
  addresses: readonly AddressRow[] = listAddresses(socket),
): Promise<string | null> {
  const source = parseIp(vip);
  const family = ipFamily(vip);
  if (source === null || family === null) return null;
  const here = addresses.find(({ address }) => address === vip);
  const link = here?.index ?? routeTo(socket, source, null)?.index;
  if (link === undefined) return null;
  if (family === 4 && !passesOn(nameOf(link))) return notPassedOn(nameOf(link));
  // If the VIP is not local, look it up as if the packet had arrived on the VIP's interface.
  const by = here === undefined ? link : null;
  for (const client of await clientsOf(socket, family, addresses)) {
    const asked = lookUp(socket, { from: source, to: client, by });
    const [way] = asked.hops;
    // This host has no route back to this client, so no other data path would serve it either.
    if (way === undefined) continue;
    for (const [index, backend] of backends.map((address) => parseIp(address)).entries()) {
      if (index % BACKENDS_PER_TURN === 0) await nextTurn();
      if (backend === null || backend.length !== source.length) continue;
      const problem = problemBetween(socket, { client, backend, hops: asked.hops, way });
      if (problem !== null) return problem;
    }
  }
  return null;
}

/** The link on which clients' packets for `vip` arrive; null without a route. */
export function arrivalLink(
  socket: NetlinkSocket,
  vip: string,
  addresses: readonly AddressRow[] = listAddresses(socket),
): string | null {
  const here = addresses.find(({ address }) => address === vip);
  return here === undefined ? linkTo(socket, vip) : nameOf(here.index);
}

/** The link by which packets for `address` leave; null without a route. */
export function linkTo(socket: NetlinkSocket, address: string): string | null {
  const bytes = parseIp(address);
  const index = bytes === null ? undefined : routeTo(socket, bytes, null)?.index;
  return index === undefined ? null : nameOf(index);
}

interface ClientPath {
  readonly client: Uint8Array;
  readonly backend: Uint8Array;
  /** The next hops of replies from the VIP. */
  readonly hops: readonly Hop[];
  readonly way: Hop;
}

function problemBetween(socket: NetlinkSocket, path: ClientPath): string | null {
  const { client, backend, hops, way } = path;
  const beyond = routeTo(socket, backend, null);
  if (beyond === null || formatIp(client) === formatIp(backend)) return null;
  const name = nameOf(way.index);
  if (client.length === 4 && !passesOn(name)) return notPassedOn(name);
  const back = lookUp(socket, { from: backend, to: client, by: beyond.index });
  if (back.hops.length > 0 && textOf(back.hops) !== textOf(hops)) {
    const other = nameOf(back.hops[0]?.index ?? 0);
    return (
      `this host routes by source address (ip rule): replies to DNAT traffic would ` +
      `leave through ${other}${other === name ? ' and another gateway' : ''}, not ${name}, ` +
      'where clients arrive'
    );
  }
  const there = lookUp(socket, { from: client, to: backend, by: way.index });
  const isRefused = REFUSALS_OF_RP_FILTER.includes(there.errno);
  return isRefused ? `rp_filter on ${name} drops DNAT traffic` : null;
}

function nameOf(index: number): string {
  return interfaceName(index) ?? `interface ${index}`;
}

/**
 * Whether IPv4 forwarding is on for this interface. It is set per interface, and network managers
 * change it. For IPv6 it is global.
 */
function passesOn(link: string): boolean {
  // The setting cannot be read if the link has just been removed. That is not reported as a fault.
  return optionalText(`/proc/sys/net/ipv4/conf/${link}/forwarding`)?.trim() !== '0';
}

const notPassedOn = (link: string): string =>
  `IP forwarding is disabled on ${link}: net.ipv4.conf.${link}.forwarding is 0`;

const textOf = (hops: readonly Hop[]): string =>
  hops.map(({ index, gateway }) => `${index} ${gateway}`).join();

interface Question {
  readonly from: Uint8Array;
  readonly to: Uint8Array;
  /** The input interface; null for a locally generated packet. */
  readonly by: number | null;
}

/** All next hops of the route that such a packet takes, or why it takes none. */
function lookUp(
  socket: NetlinkSocket,
  { from, to, by }: Question,
): { readonly hops: readonly Hop[]; readonly errno: number } {
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUInt8(to.length === 4 ? AF_INET : AF_INET6, 0);
  header.writeUInt8(to.length * 8, 1);
  header.writeUInt8(from.length * 8, 2);
  header.writeUInt32LE(RTM_F_FIB_MATCH, 8);
  const payload = Buffer.concat([
    header,
    attribute(RTA_DST, to),
    attribute(RTA_SRC, from),
    ...(by === null ? [] : [attribute(RTA_IIF, u32(by))]),
  ]);
  try {
    const answer = socket.ask({ type: RTM_GETROUTE, payload, what: 'look up a route' });
    return { hops: decodeHops(answer?.payload ?? Buffer.alloc(0)), errno: 0 };
  } catch (error) {
    if (error instanceof KernelError) return { hops: [], errno: error.errno };
    throw error;
  }
}

/**
 * The sample clients to check: an arbitrary one, a neighbor on each subnet, and one for each route
 * in a table that a rule selects by source address.
 */
async function clientsOf(
  socket: NetlinkSocket,
  family: IpFamily,
  addresses: readonly AddressRow[],
): Promise<readonly Uint8Array[]> {
  const length = family === 4 ? 4 : 16;
  const clients = new Map<string, Uint8Array>();
  const add = (client: Uint8Array | null): void => {
    if (client?.length === length) clients.set(formatIp(client), client);
  };
  add(parseIp(ARBITRARY_CLIENT[family]));
  for (const { address, prefixLength, scope } of addresses) {
    if (scope === RT_SCOPE_UNIVERSE && prefixLength < length * 8) {
      add(besides(parseIp(address) ?? new Uint8Array(1), prefixLength < length * 8 - 1));
    }
  }
  for (const table of tablesBySource(socket, family)) {
    for (const each of await destinationsIn(socket, family, table)) add(besides(each));
  }
  for (const { address } of addresses) clients.delete(address);
  return [...clients.values()];
}

/**
 * Another address of the same subnet.
 *
 * @param hasBroadcast avoids the subnet's first and last address, which are no valid sources
 */
function besides(address: Uint8Array, hasBroadcast = false): Uint8Array {
  const other = Uint8Array.from(address);
  const last = other.at(-1) ?? 0;
  const mayBeNextToEnd = hasBroadcast && [0b01, 0b10].includes(last & 0b11);
  other[other.length - 1] = last ^ (mayBeNextToEnd ? 0b11 : 0b01);
  return other;
}

/** The routing tables that rules select by source address. */
function tablesBySource(socket: NetlinkSocket, family: IpFamily): ReadonlySet<number> {
  return new Set(listRules(socket, family).flatMap(({ from, table }) => (from ? table : [])));
}

async function destinationsIn(
  socket: NetlinkSocket,
  family: IpFamily,
  table: number,
): Promise<readonly Uint8Array[]> {
  const header = Buffer.alloc(HEADER_BYTES);
  header.writeUInt8(afOf(family), 0);
  header.writeUInt8(RTN_UNICAST, 7);
  const payload = Buffer.concat([header, attribute(RTA_TABLE, u32(table))]);
  const what = `list the routes of table ${table}`;
  const found: Uint8Array[] = [];
  try {
    await socket.dumpInTurns({ type: RTM_GETROUTE, payload, what }, ({ payload: row }) => {
      const destination = decodeAttributes(row.subarray(HEADER_BYTES)).get(RTA_DST);
      if (destination === undefined || found.length >= ROUTES_MAX) return;
      found.push(Uint8Array.from(destination));
    });
  } catch (error) {
    // A rule may name a table that has no route yet.
    if (!(error instanceof KernelError && error.errno === Errno.ENOENT)) throw error;
  }
  return found;
}
