/**
 * Adds and removes VIPs in the kernel's address table, for the `vip` module. Each VIP is added with
 * a lifetime, and expires unless that is refreshed. Our addresses can be recognized without stored
 * state, by their address protocol (IFA_PROTO, since Linux 5.18). For older kernels they also have
 * a special label (IPv4) or metric (IPv6).
 *
 * The VIP must never become this host's primary address. An IPv6 VIP is therefore flagged as
 * deprecated, so that the kernel does not select it as a source. For IPv4, the order of the
 * interface's addresses matters instead: the kernel prefers the first as a source, and kubelet uses
 * it as the node's address. So the VIP is placed after the host's own address. If the interface has
 * no such address, the VIP gets host scope, with which it is never a source. That scope is not used
 * otherwise, because the kernel lists host-scope addresses first.
 */
import type { Clock } from '../../base/clock.ts';
import { type IpFamily, ipBytes } from '../../base/ip.ts';
import type { AddressTable, DefaultRoute, Link, VipPlacement } from '../../vip/ports.ts';
import { hasBondWithPortMacs, portMacsBelow } from '../host/bonds.ts';
import { changeSettingAtOnce, readSetting } from '../host/sysctls.ts';
import {
  Errno,
  interfaceIndex,
  missingInterface,
  interfaceName as nameOfInterface,
  unless,
} from '../libc.ts';
import { watchKernel } from './kernel-events.ts';
import { carriersOf } from './link-carriers.ts';
import { withOnLinkPrefixes } from './on-link.ts';
import {
  type AddressRow,
  addAddress,
  deleteAddress,
  listAddresses,
  listLinks,
  NETLINK_ROUTE,
  routeTo,
} from './rtnetlink.ts';
import { NetlinkSocket } from './socket.ts';

/**
 * The address protocol (IFA_PROTO) of our addresses. The kernel uses 0–3, and the other values are
 * free for user space.
 */
const OUR_PROTOCOL = 0x48;
const OUR_LABEL = 'hf';
/**
 * The metric that identifies our addresses: "HF" in ASCII, which no other software uses. It does
 * not affect routing, because it applies only to a prefix route, and our addresses have none.
 */
const OUR_METRIC = 0x4846;
/** IFNAMSIZ without the zero byte. */
const LABEL_MAX_CHARS = 15;

/** linux/if_addr.h */
const IFA_F_NODAD = 0x02;
const IFA_F_NOPREFIXROUTE = 0x200;
/**
 * Address scopes (RT_SCOPE_… of linux/rtnetlink.h). The kernel answers ARP for an address with host
 * scope, but does not choose it as the source of a connection.
 */
const SCOPE_HOST = 254;
const SCOPE_GLOBAL = 0;

/** Maintains kernel state that must come and go with a VIP's address. */
export interface AddressListener {
  /**
   * Called when the VIP has been added or its lifetime refreshed. `hostAddresses` are the host's
   * own global addresses on the VIP's interface.
   */
  onPut(vip: string, hostAddresses: readonly AddressRow[]): void;
  onRemove(vips: readonly string[]): void;
  close(): void;
}

/** The address table of the network namespace in which this is called. */
export function createAddressTable(
  clock: Clock,
  listener?: AddressListener,
): AddressTable & Disposable & { close(): void } {
  const socket = new NetlinkSocket(NETLINK_ROUTE);
  const close = (): void => {
    listener?.close();
    socket.close();
  };
  return {
    links: () => links(socket),
    put: (vips, lifetimeSeconds) => put(socket, vips, lifetimeSeconds, listener),
    remove: (addresses) => {
      try {
        removeAddresses(socket, addresses);
      } finally {
        listener?.onRemove(addresses);
      }
    },
    ours: () => listOurs(socket),
    defaultRoute: (family, interfaceName) => defaultRoute(socket, family, interfaceName),
    watch: (onChange) => watchKernel(clock, onChange),
    close,
    [Symbol.dispose]: close,
  };
}

function links(socket: NetlinkSocket): Link[] {
  const addresses = listAddresses(socket);
  const rows = listLinks(socket);
  const hasBond = hasBondWithPortMacs(rows);
  const families = [4, 6] as const;
  const routes = new Map(families.map((family) => [family, defaultRoute(socket, family)]));
  return rows.map((link) => ({
    index: link.index,
    name: link.name,
    mac: link.mac,
    up: link.up,
    loopback: link.loopback,
    addresses: withOnLinkPrefixes(
      socket,
      addresses.filter((row) => row.index === link.index),
      (row) => link.loopback || isOurs(row),
    ),
    carrierChanges: link.carrierChanges,
    carriers: carriersOf(link, rows),
    ...(hasBond && { portMacs: portMacsBelow(link.name, rows) }),
    defaultRouteOf: families.filter((each) => routes.get(each)?.interface === link.name),
  }));
}

/**
 * Addresses that are reserved for documentation. No network uses them, so a route lookup for one
 * finds the default route.
 */
const ANYWHERE = { 4: '192.0.2.1', 6: '2001:db8::1' } as const;

export function defaultRoute(
  socket: NetlinkSocket,
  family: IpFamily,
  interfaceName?: string,
): DefaultRoute | null {
  const wanted = interfaceName === undefined ? null : interfaceIndex(interfaceName);
  if (wanted === 0) return null;
  const destination = ipBytes(ANYWHERE[family]);
  const route = routeTo(socket, destination, wanted);
  if (route === null || route.prefixLength !== 0) return null;
  const name = nameOfInterface(route.index);
  return name === null ? null : { interface: name, gateway: route.gateway };
}

function put(
  socket: NetlinkSocket,
  vips: readonly VipPlacement[],
  lifetimeSeconds: number,
  listener?: AddressListener,
): Map<VipPlacement, unknown> {
  // List the host's addresses once for all VIPs, because with many VIPs the listing is the slowest
  // step.
  const rows = listAddresses(socket);
  const layouts = new Map<string, Layout>();
  const failures = new Map<VipPlacement, unknown>();
  for (const vip of vips) {
    try {
      const layout = layouts.get(vip.interface) ?? layoutOf(vip.interface, rows);
      layouts.set(vip.interface, layout);
      putOne(socket, layout, vip, lifetimeSeconds);
      listener?.onPut(vip.address, layout.hostAddresses);
    } catch (error) {
      failures.set(vip, error);
    }
  }
  return failures;
}

/** Where IPv4 VIPs belong among the addresses of one interface. */
interface Layout {
  readonly index: number;
  readonly scope: number;
  readonly hostAddresses: readonly AddressRow[];
  /**
   * The VIPs whose scope differs from `scope`, or that precede the host's own address because that
   * address was added later (by DHCP or a restarted network daemon). They are removed and added
   * again.
   */
  readonly misplaced: ReadonlyMap<string, AddressRow>;
}

function layoutOf(name: string, all: readonly AddressRow[]): Layout {
  const index = interfaceIndex(name);
  if (index === 0) throw missingInterface(name);
  const rows = all.filter((row) => row.index === index && isIpv4(row.address));
  const first = rows.findIndex((row) => !isOurs(row) && row.scope === SCOPE_GLOBAL);
  const scope = first < 0 ? SCOPE_HOST : SCOPE_GLOBAL;
  const misplaced = rows.filter((row, at) => isOurs(row) && (at < first || row.scope !== scope));
  const hostAddresses = all.filter(
    (row) => row.index === index && row.scope === SCOPE_GLOBAL && !isOurs(row),
  );
  return {
    index,
    scope,
    hostAddresses,
    misplaced: new Map(misplaced.map((row) => [row.address, row])),
  };
}

function putOne(
  socket: NetlinkSocket,
  { index, scope, misplaced }: Layout,
  vip: VipPlacement,
  lifetimeSeconds: number,
): void {
  const bytes = ipBytes(vip.address);
  const label = `${vip.interface}:${OUR_LABEL}`;
  const row = misplaced.get(vip.address);
  if (row !== undefined) removeRow(socket, row);
  addAddress(socket, vip, {
    index,
    bytes,
    label: bytes.length === 4 && label.length <= LABEL_MAX_CHARS ? label : null,
    protocol: OUR_PROTOCOL,
    metric: OUR_METRIC,
    scope: bytes.length === 4 ? scope : SCOPE_GLOBAL,
    flags: IFA_F_NODAD | IFA_F_NOPREFIXROUTE,
    validSeconds: lifetimeSeconds,
  });
}

const isIpv4 = (address: string): boolean => !address.includes(':');

/** Removes the addresses from all interfaces, regardless of what configured them. */
export function removeAddresses(socket: NetlinkSocket, addresses: readonly string[]): void {
  if (addresses.length === 0) return;
  const failures: unknown[] = [];
  const unwanted = new Set(addresses);
  for (const row of listAddresses(socket)) {
    try {
      if (unwanted.has(row.address)) removeRow(socket, row);
    } catch (error) {
      failures.push(error);
    }
  }
  if (failures.length > 0) throw failures[0];
}

function removeRow(socket: NetlinkSocket, row: AddressRow): void {
  const bytes = ipBytes(row.address);
  if (bytes.length === 4 && row.prefixLength < 32) keepNeighbors(row.index);
  // The address may have expired, or its interface gone, since it was listed.
  unless([Errno.EADDRNOTAVAIL, Errno.ENODEV], () => deleteAddress(socket, row, bytes));
}

/**
 * Sets `promote_secondaries` on the interface before a VIP is deleted. Another program may have
 * added the VIP as the primary address of its subnet. Without this sysctl, the kernel would then
 * delete the subnet's other addresses with the VIP, including the host's own.
 */
function keepNeighbors(index: number): void {
  const name = `net/ipv4/conf/${nameOfInterface(index)}/promote_secondaries`;
  try {
    if (readSetting(name) === '0') changeSettingAtOnce(name, '1');
  } catch {
    // The interface no longer exists, or a container lacks permission to write the sysctl. In the
    // second case, the value that the host already has applies.
  }
}

/** Every address that has Holdfast's address protocol, metric or label. */
export function listOurs(socket: NetlinkSocket): VipPlacement[] {
  const marked = listAddresses(socket).filter(isOurs);
  if (marked.length === 0) return [];
  const names = new Map(listLinks(socket).map((link) => [link.index, link.name]));
  return marked.map((row) => ({ address: row.address, interface: names.get(row.index) ?? '' }));
}

/**
 * Those of `addresses` that another program has put on this host: they lack Holdfast's address
 * protocol, metric and label.
 */
export function listUnmanaged(addresses: readonly string[]): readonly string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return listAddresses(socket)
    .filter((row) => !isOurs(row) && addresses.includes(row.address))
    .map(({ address }) => address);
}

function isOurs(row: AddressRow): boolean {
  return (
    row.protocol === OUR_PROTOCOL ||
    row.metric === OUR_METRIC ||
    row.label.endsWith(`:${OUR_LABEL}`)
  );
}
