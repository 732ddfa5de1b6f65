/**
 * Lists this network namespace's links and addresses, and adds and deletes addresses, over
 * rtnetlink(7). It only encodes and decodes, and knows nothing about VIPs.
 */

import { formatIp, type IpFamily } from '../../base/ip.ts';
import type { VipPlacement } from '../../vip/ports.ts';
import {
  IFA_ADDRESS,
  IFA_LOCAL,
  RTA_DST,
  RTA_OIF,
  RTM_F_FIB_MATCH,
  RTM_GETROUTE,
} from '../constants.ts';
import { Errno, resultUnless } from '../libc.ts';
import {
  attribute,
  cString,
  decodeAttributes,
  fromCString,
  HEADER_BYTES,
  u32,
  visitAttributes,
} from './message.ts';
import { type NetlinkSocket, NLM_F_CREATE, NLM_F_REPLACE } from './socket.ts';

export const NETLINK_ROUTE = 0;

/** linux/rtnetlink.h */
const RTM_GETLINK = 18;
const RTA_GATEWAY = 5;
const RTA_MULTIPATH = 9;
/** struct rtmsg, struct rtnexthop */
const RTMSG_BYTES = 12;
const NEXTHOP_BYTES = 8;
export const RTM_NEWADDR = 20;
const RTM_DELADDR = 21;
const RTM_GETADDR = 22;
export const IFADDRMSG_BYTES = 8;
/** linux/if_link.h, linux/if_addr.h */
const IFLA_ADDRESS = 1;
const IFLA_IFNAME = 3;
const IFLA_MTU = 4;
const IFLA_LINK = 5;
const IFLA_MASTER = 10;
const IFLA_LINKINFO = 18;
const IFLA_INFO_KIND = 1;
const IFLA_INFO_DATA = 2;
const IFLA_BOND_MODE = 1;
const IFLA_BOND_ACTIVE_SLAVE = 2;
const IFLA_BR_NF_CALL_IPTABLES = 36;
const IFLA_BR_NF_CALL_IP6TABLES = 37;
const IFLA_CARRIER_CHANGES = 35;
const IFLA_LINK_NETNSID = 37;
const IFLA_EXT_MASK = 29;
const RTEXT_FILTER_SKIP_STATS = 1 << 3;
const IFA_LABEL = 3;
export const IFA_CACHEINFO = 6;
const IFA_FLAGS = 8;
const IFA_RT_PRIORITY = 9;
const IFA_PROTO = 11;
/** linux/if.h, linux/if_arp.h */
const IFF_UP = 0x1;
const IFF_LOOPBACK = 0x8;
const IFF_RUNNING = 0x40;
const ARPHRD_ETHER = 1;

export const AF_INET = 2;
export const AF_INET6 = 10;

export interface LinkRow {
  readonly index: number;
  readonly name: string;
  readonly mac: string | null;
  readonly up: boolean;
  readonly loopback: boolean;
  readonly mtu: number | null;
  /** The number of carrier changes. */
  readonly carrierChanges: number;
  /** The index of the bridge or bond that this link is a part of. */
  readonly master: number | null;
  /** The index of the parent of this VLAN or macvlan, if it is in this namespace. */
  readonly parent: number | null;
  /** The index of a bond's active slave, in the modes that have one. */
  readonly activeSlave: number | null;
  /** BOND_MODE_… of linux/if_bonding.h. Absent unless it is a bond. */
  readonly bondMode?: number | undefined;
  /** One end of a veth or netkit pair. */
  readonly isPair?: boolean;
  /** A TUN or TAP device, such as the port of a virtual machine. */
  readonly isTap?: boolean;
  /**
   * Null unless the link is a bridge. `filtered` lists the address families whose bridged frames
   * pass through netfilter.
   */
  readonly bridge: { readonly filtered: readonly IpFamily[] } | null;
}

export interface AddressRow {
  readonly index: number;
  readonly address: string;
  readonly prefixLength: number;
  /** RT_SCOPE_… of linux/rtnetlink.h. */
  readonly scope: number;
  /** The low byte of IFA_F_…, of linux/if_addr.h. */
  readonly flags: number;
  readonly label: string;
  /**
   * The number of the program that added the address (IFA_PROTO, since Linux 5.18), or 0 if the
   * kernel does not report one.
   */
  readonly protocol: number;
  /** The metric of its prefix route. */
  readonly metric: number;
}

export interface NewAddress {
  readonly index: number;
  readonly bytes: Uint8Array;
  readonly label: string | null;
  readonly protocol: number;
  readonly metric: number;
  readonly scope: number;
  /** IFA_F_… of linux/if_addr.h. */
  readonly flags: number;
  readonly validSeconds: number;
}

export function listLinks(socket: NetlinkSocket): LinkRow[] {
  const payload = Buffer.concat([
    Buffer.alloc(16),
    attribute(IFLA_EXT_MASK, u32(RTEXT_FILTER_SKIP_STATS)),
  ]);
  const links = socket.dump({ type: RTM_GETLINK, payload, what: 'list links' });
  return links.flatMap((link) => decodeLink(link.payload) ?? []);
}

/** Reads one link, which is far cheaper than listing those of many pods. Null if it is gone. */
export function linkAt(socket: NetlinkSocket, index: number): LinkRow | null {
  if (index === 0) return null;
  // struct ifinfomsg
  const payload = Buffer.alloc(16);
  payload.writeInt32LE(index, 4);
  const request = { type: RTM_GETLINK, payload, what: 'read a link' };
  const answer = resultUnless([Errno.ENODEV], () => socket.ask(request));
  return answer && decodeLink(answer.payload);
}

/** Decodes RTM_NEWLINK: struct ifinfomsg and attributes. Null if it is truncated. */
export function decodeLink(bytes: Buffer): LinkRow | null {
  if (bytes.length < 16) return null;
  const attributes = decodeAttributes(bytes.subarray(16));
  const name = attributes.get(IFLA_IFNAME);
  const mac = attributes.get(IFLA_ADDRESS);
  const flags = bytes.readUInt32LE(8);
  const ethernet = bytes.readUInt16LE(2) === ARPHRD_ETHER && mac?.length === 6;
  // With IFLA_LINK_NETNSID, the parent's index refers to another namespace.
  const isHere = !attributes.has(IFLA_LINK_NETNSID);
  const info = attributes.get(IFLA_LINKINFO);
  return {
    index: bytes.readInt32LE(4),
    name: name === undefined ? '' : fromCString(name),
    mac: ethernet ? Array.from(mac, (byte) => byte.toString(16).padStart(2, '0')).join(':') : null,
    up: (flags & IFF_UP) !== 0 && (flags & IFF_RUNNING) !== 0,
    loopback: (flags & IFF_LOOPBACK) !== 0,
    mtu: number(attributes.get(IFLA_MTU)),
    carrierChanges: number(attributes.get(IFLA_CARRIER_CHANGES)) ?? 0,
    master: number(attributes.get(IFLA_MASTER)),
    parent: isHere ? number(attributes.get(IFLA_LINK)) : null,
    activeSlave: number(infoOf(info, 'bond')?.get(IFLA_BOND_ACTIVE_SLAVE)),
    bondMode: infoOf(info, 'bond')?.get(IFLA_BOND_MODE)?.[0],
    isPair: hasKind(info, ['veth', 'netkit']),
    isTap: hasKind(info, ['tun']),
    bridge: bridgeOf(infoOf(info, 'bridge')),
  };
}

/** A link's kind-specific attributes; null if it is of another kind. */
function infoOf(info: Buffer | undefined, wanted: string): ReadonlyMap<number, Buffer> | null {
  if (info === undefined) return null;
  const attributes = decodeAttributes(info);
  const kind = attributes.get(IFLA_INFO_KIND);
  const data = attributes.get(IFLA_INFO_DATA);
  if (kind === undefined || data === undefined || fromCString(kind) !== wanted) return null;
  return decodeAttributes(data);
}

function hasKind(info: Buffer | undefined, kinds: readonly string[]): boolean {
  const kind = info && decodeAttributes(info).get(IFLA_INFO_KIND);
  return kind !== undefined && kinds.includes(fromCString(kind));
}

function bridgeOf(info: ReadonlyMap<number, Buffer> | null): LinkRow['bridge'] {
  if (info === null) return null;
  const isOn = (attribute: number): boolean => (info.get(attribute)?.[0] ?? 0) !== 0;
  const filtered: IpFamily[] = [];
  if (isOn(IFLA_BR_NF_CALL_IPTABLES)) filtered.push(4);
  if (isOn(IFLA_BR_NF_CALL_IP6TABLES)) filtered.push(6);
  return { filtered };
}

/** A 32-bit number; null for an absent one and for 0, which the kernel uses for "none". */
function number(bytes: Buffer | undefined): number | null {
  return bytes === undefined || bytes.length < 4 ? null : bytes.readUInt32LE(0) || null;
}

export interface Hop {
  /** The index of the interface by which packets leave on this route. */
  readonly index: number;
  readonly gateway: string | null;
}

export interface RouteRow extends Hop {
  /** 0 for a default route. */
  readonly prefixLength: number;
}

/**
 * Looks up the kernel's route to `destination` (4 or 16 bytes), and returns null if there is none.
 * If `index` is given, the route must leave by that interface.
 */
export function routeTo(
  socket: NetlinkSocket,
  destination: Uint8Array,
  index: number | null,
): RouteRow | null {
  const route = lookUpRoute(socket, destination, index);
  return route && decodeRoute(route, index);
}

/** As {@link routeTo}, but returns the kernel's message. */
export function lookUpRoute(
  socket: NetlinkSocket,
  destination: Uint8Array,
  index: number | null,
): Buffer | null {
  const header = Buffer.alloc(RTMSG_BYTES);
  header.writeUInt8(destination.length === 4 ? AF_INET : AF_INET6, 0);
  header.writeUInt8(destination.length * 8, 1);
  header.writeUInt32LE(RTM_F_FIB_MATCH, 8);
  const payload = Buffer.concat([
    header,
    attribute(RTA_DST, destination),
    ...(index === null ? [] : [attribute(RTA_OIF, u32(index))]),
  ]);
  const request = { type: RTM_GETROUTE, payload, what: 'look up a route' };
  return resultUnless(NO_ROUTE, () => socket.ask(request))?.payload ?? null;
}

const NO_ROUTE = [Errno.ENETUNREACH, Errno.EHOSTUNREACH, Errno.EACCES, Errno.EINVAL, Errno.ENODEV];

/**
 * Decodes RTM_NEWROUTE. Of several next hops, takes the one on interface `index`, or the first if
 * `index` is null. Returns null if there is no such hop.
 */
export function decodeRoute(bytes: Buffer, index: number | null): RouteRow | null {
  const hop = decodeHops(bytes).find((each) => index === null || each.index === index);
  return hop === undefined ? null : { ...hop, prefixLength: bytes.readUInt8(1) };
}

/** All next hops in an RTM_NEWROUTE message. */
export function decodeHops(bytes: Buffer): readonly Hop[] {
  if (bytes.length < RTMSG_BYTES) return [];
  const attributes = decodeAttributes(bytes.subarray(RTMSG_BYTES));
  const hops = [...nextHops(attributes.get(RTA_MULTIPATH) ?? Buffer.alloc(0))];
  const out = number(attributes.get(RTA_OIF));
  if (out !== null) hops.unshift({ index: out, gateway: gatewayOf(attributes) });
  return hops;
}

function* nextHops(bytes: Buffer): Generator<Hop> {
  let offset = 0;
  while (offset + NEXTHOP_BYTES <= bytes.length) {
    const length = bytes.readUInt16LE(offset);
    if (length < NEXTHOP_BYTES || offset + length > bytes.length) return;
    const attributes = decodeAttributes(bytes.subarray(offset + NEXTHOP_BYTES, offset + length));
    yield { index: bytes.readInt32LE(offset + 4), gateway: gatewayOf(attributes) };
    offset += (length + 3) & ~3;
  }
}

function gatewayOf(attributes: ReadonlyMap<number, Buffer>): string | null {
  const gateway = attributes.get(RTA_GATEWAY);
  return gateway === undefined ? null : formatIp(gateway);
}

interface ListedAddress {
  /**
   * The kernel's message about the address, without the lifetimes, which change between listings.
   */
  readonly bytes: Buffer;
  readonly row: AddressRow | null;
}

/**
 * The previous listing, kept so that only changed addresses are decoded. A holder lists up to a
 * thousand VIPs several times a second.
 */
let lastListed: readonly ListedAddress[] = [];

export function listAddresses(socket: NetlinkSocket): AddressRow[] {
  const request = { type: RTM_GETADDR, payload: Buffer.alloc(8), what: 'list addresses' };
  lastListed = socket.dumpAs(request, (page, start, end, position) => {
    const payload = start + HEADER_BYTES;
    const clearLifetimes = (type: number, from: number, to: number): void => {
      if (type === IFA_CACHEINFO) for (let at = from; at < to; at++) page[at] = 0;
    };
    visitAttributes(page, payload + IFADDRMSG_BYTES, clearLifetimes, end);
    const last = lastListed[position];
    if (last !== undefined && isAt(last.bytes, page, payload, end)) return last;
    const bytes = Buffer.from(page.subarray(payload, end));
    return { bytes, row: decodeAddress(bytes) };
  });
  return lastListed.map(({ row }) => row).filter((row) => row !== null);
}

/** Whether any of these addresses is on this host. */
export function hasAnyAddress(
  socket: NetlinkSocket,
  candidates: readonly { readonly address: string }[],
): boolean {
  const here = new Set(listAddresses(socket).map(({ address }) => address));
  return candidates.some(({ address }) => here.has(address));
}

function isAt(bytes: Buffer, page: Buffer, start: number, end: number): boolean {
  if (bytes.length !== end - start) return false;
  for (let at = 0; at < bytes.length; at++) if (bytes[at] !== page[start + at]) return false;
  return true;
}

function decodeAddress(bytes: Buffer): AddressRow | null {
  let [address, label, protocol, metric] = ['', '', 0, 0];
  visitAttributes(bytes, IFADDRMSG_BYTES, (type, start, end) => {
    // IPv4 on a point-to-point link: IFA_ADDRESS is the other end, IFA_LOCAL is ours.
    const isOwn = type === IFA_LOCAL || (type === IFA_ADDRESS && address === '');
    if (isOwn && end - start === 4) {
      address = `${bytes[start]}.${bytes[start + 1]}.${bytes[start + 2]}.${bytes[start + 3]}`;
    } else if (isOwn && end - start === 16) address = formatIp(bytes.subarray(start, end));
    else if (type === IFA_LABEL) label = fromCString(bytes.subarray(start, end));
    else if (type === IFA_PROTO) protocol = bytes.readUInt8(start);
    else if (type === IFA_RT_PRIORITY) metric = bytes.readUInt32LE(start);
  });
  if (address === '') return null;
  const [index, prefixLength, scope] = [
    bytes.readUInt32LE(4),
    bytes.readUInt8(1),
    bytes.readUInt8(3),
  ];
  return {
    index,
    address,
    prefixLength,
    scope,
    flags: bytes.readUInt8(2),
    label,
    protocol,
    metric,
  };
}

/**
 * Adds the address. If it already exists, its lifetime and the attributes that identify it as ours
 * are updated.
 */
export function addAddress(socket: NetlinkSocket, vip: VipPlacement, address: NewAddress): void {
  // struct ifa_cacheinfo has four fields: the preferred lifetime, the valid lifetime, and two
  // timestamps. The preferred lifetime stays 0, which makes the address "deprecated": it is usable,
  // but the kernel does not choose it as a source.
  const cacheInfo = Buffer.alloc(16);
  cacheInfo.writeUInt32LE(address.validSeconds, 4);
  const header = addressHeader(address.bytes, address.bytes.length * 8, address.index);
  header.writeUInt8(address.scope, 3);
  const payload = Buffer.concat([
    header,
    attribute(IFA_LOCAL, address.bytes),
    attribute(IFA_ADDRESS, address.bytes),
    ...(address.label === null ? [] : [attribute(IFA_LABEL, cString(address.label))]),
    attribute(IFA_FLAGS, u32(address.flags)),
    attribute(IFA_CACHEINFO, cacheInfo),
    attribute(IFA_RT_PRIORITY, u32(address.metric)),
    attribute(IFA_PROTO, Uint8Array.of(address.protocol)),
  ]);
  socket.acknowledge({
    type: RTM_NEWADDR,
    flags: NLM_F_CREATE | NLM_F_REPLACE,
    payload,
    what: `add ${vip.address} to ${vip.interface}`,
  });
}

export function deleteAddress(socket: NetlinkSocket, row: AddressRow, bytes: Uint8Array): void {
  const payload = Buffer.concat([
    addressHeader(bytes, row.prefixLength, row.index),
    attribute(IFA_LOCAL, bytes),
    attribute(IFA_ADDRESS, bytes),
  ]);
  const what = `delete ${row.address} from interface ${row.index}`;
  socket.acknowledge({ type: RTM_DELADDR, payload, what });
}

/** struct ifaddrmsg */
function addressHeader(bytes: Uint8Array, prefixLength: number, index: number): Buffer {
  const header = Buffer.alloc(8);
  header.writeUInt8(bytes.length === 4 ? AF_INET : AF_INET6, 0);
  header.writeUInt8(prefixLength, 1);
  header.writeUInt32LE(index, 4);
  return header;
}
