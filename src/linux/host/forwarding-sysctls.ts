/**
 * Lets the kernel data paths forward their packets, without making the host a router.
 *
 * NAT to a backend on another host needs IP forwarding. If that were simply turned on, any neighbor
 * could use this host as a gateway to its other networks. So on a host that does not forward,
 * Holdfast first installs a filter that passes only its own connections (forward-filter.ts), and
 * then enables forwarding. IPv4 has a setting for each interface, so `ip_forward` stays 0. IPv6
 * has only a global setting before Linux 6.17.
 *
 * The filter must go when another program, such as a CNI, wants the host to forward. To notice
 * that, Holdfast writes {@link OURS} instead of 1. The kernel treats both alike, but other programs
 * write 1, which replaces our value. The value also tells any later process what to undo.
 *
 * Invariant: a setting has our value only while the filter covers it, unless another program has
 * just removed the filter.
 */
import { existsSync, readdirSync } from 'node:fs';
import { type IpFamily, ipFamily } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { serial } from '../../base/serial.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import {
  type ForwardFilter,
  forwardFilterScript,
  TRANSIT_TABLE,
} from '../nftables/forward-filter.ts';
import { isNftInterface, tableExists } from '../nftables/nft.ts';
import { deleteTable } from '../nftables/removal.ts';
import { keepTable } from '../nftables/table-keeper.ts';
import { changeSetting, readSetting, settingOf, writeSetting } from './sysctls.ts';

/**
 * Means "on, for Holdfast only". It is not 2, which old guides recommend for IPv6. It does not
 * begin with 1, because some programs read only the first digit to see whether forwarding is on.
 */
const OURS = '7443';

const GLOBAL: Readonly<Record<IpFamily, string>> = {
  4: 'net/ipv4/ip_forward',
  6: 'net/ipv6/conf/all/forwarding',
};

/**
 * The addresses whose connections this process has needed forwarded. An address stays after its
 * frontend has changed, because its established connections continue.
 */
const destinations = new Set<string>();
let serviceVips = (): readonly string[] => [];
let needsFilter = false;
const keepFilter = keepTable('inet', TRANSIT_TABLE);
const inTurn = serial();

/**
 * Has the kernel forward the connections that NAT translates from these addresses, even if another
 * program has disabled forwarding since the last call. Only the agent's own process may call this,
 * because the filter has a single writer.
 */
export async function enableForwarding(addresses: readonly string[], log: Logger): Promise<void> {
  if (addresses.length === 0) return;
  await inTurn(async () => {
    const added = addresses.filter((address) => !destinations.has(address));
    for (const address of added) destinations.add(address);
    try {
      if (addresses.some((address) => ipFamily(address) === 4)) stopRedirects();
      await reconcile(log);
    } catch (error) {
      // If only one address family fails, later calls for the other family must still succeed.
      for (const address of added) destinations.delete(address);
      throw error;
    }
  });
}

/**
 * Lets the connections to Service VIPs pass the filter too. A Kubernetes node normally forwards
 * for everyone, but some CNIs enable that only when the node gets its first pod. Call this again
 * whenever the VIPs may have changed. They are listed only on a host that has the filter.
 */
export async function admitServiceVips(list: () => readonly string[], log: Logger): Promise<void> {
  serviceVips = list;
  if (needsFilter) await checkForwarding(log);
}

/**
 * Call after another program may have changed interfaces, their settings or the ruleset. This also
 * removes a copy of the filter that a saved ruleset has brought to a host that needs none.
 */
export function checkForwarding(log: Logger): Promise<void> {
  return inTurn(() => reconcile(log));
}

/** Undoes {@link enableForwarding}, after any change that is still in progress. */
export function disableForwarding(): Promise<void> {
  return inTurn(() => {
    if (destinations.size > 0) sweepForwarding();
    destinations.clear();
  });
}

/**
 * Disables the forwarding that any agent has enabled, and then removes the filter. Returns
 * descriptions of what was removed.
 */
export function sweepForwarding(): string[] {
  closeAll();
  return deleteTable('inet', TRANSIT_TABLE);
}

/** Whose packets the host forwards. */
export type ForwardsFor = 'all' | 'holdfast' | 'none';

export function forwardsFor(family: IpFamily): ForwardsFor {
  if (![null, '0', OURS].includes(settingOf(GLOBAL[family]))) return 'all';
  const names = family === 4 ? linksOf(4).map((link) => forwardingOf(4, link)) : [GLOBAL[6]];
  return names.some((name) => settingOf(name) === OURS) ? 'holdfast' : 'none';
}

async function reconcile(log: Logger): Promise<void> {
  const families = new Set([...destinations].map(ipFamily));
  const needs = (family: IpFamily): boolean =>
    families.has(family) && ['0', OURS].includes(readSetting(GLOBAL[family]));
  const ipv4On = needs(4) ? linksToOpen() : [];
  const ipv6Except = needs(6) ? forcedLinks() : null;
  const isFiltered = { 4: ipv4On.length > 0, 6: ipv6Except !== null };
  needsFilter = isFiltered[4] || isFiltered[6];
  const bridges = needsFilter ? listBridges() : [];
  const ours = needsFilter ? [...new Set([...destinations, ...serviceVips()])] : [];
  const admitted = ours.filter((address) => isFiltered[ipFamily(address) ?? 4]);
  try {
    await keepFilter(forwardFilterScript({ destinations: admitted, ipv4On, ipv6Except, bridges }));
  } catch (error) {
    if (!tableExists('inet', TRANSIT_TABLE)) closeAll();
    throw error;
  }
  // The settings are read again, because another program may have changed them while nft ran.
  const closed = ipv4On.filter((link) => settingOf(forwardingOf(4, link)) === '0');
  for (const link of closed) writeIfPresent(forwardingOf(4, link), OURS);
  if (closed.length > 0) log.info('host.forwarding-enabled', { family: 4, on: closed.join(', ') });
  if (ipv6Except !== null && settingOf(GLOBAL[6]) === '0') {
    openIpv6();
    log.info('host.forwarding-enabled', { family: 6, on: 'all' });
  }
}

/** A client or a backend can be behind any interface. Those that forward anyway are left alone. */
function linksToOpen(): string[] {
  return linksOf(4).filter(
    (link) =>
      !['all', 'default', 'lo'].includes(link) &&
      isNftInterface(link) &&
      isOffOrOurs(forwardingOf(4, link)),
  );
}

function listBridges(): ForwardFilter['bridges'] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return listLinks(socket).flatMap(({ name, mac, bridge }) =>
    bridge !== null && mac !== null && isNftInterface(name) ? [{ name, mac }] : [],
  );
}

/**
 * When forwarding is enabled, the kernel deletes the default routes that it has learned from router
 * advertisements, except on interfaces with `accept_ra=2`. So that value is set first.
 */
function openIpv6(): void {
  for (const link of linksOf(6)) {
    const acceptRa = `net/ipv6/conf/${link}/accept_ra`;
    if (settingOf(acceptRa) === '1') changeSetting(acceptRa, '2');
  }
  setIpv6(OURS);
}

function closeAll(): void {
  if (settingOf(GLOBAL[6]) === OURS) setIpv6('0');
  for (const name of linksOf(4).map((link) => forwardingOf(4, link))) {
    if (settingOf(name) === OURS) writeIfPresent(name, readSetting(GLOBAL[4]));
  }
}

/**
 * Changes only the global setting. The kernel copies it to each interface, where it decides whether
 * the host presents itself as a router, so the interfaces get their own values back. That also
 * makes another program's 1 a change for them, which the kernel reports to the agent.
 */
function setIpv6(value: string): void {
  const others = linksOf(6)
    .filter((link) => link !== 'all')
    .flatMap((link) => [forwardingOf(6, link), `net/ipv6/conf/${link}/force_forwarding`])
    .map((name) => ({ name, was: settingOf(name) }));
  writeSetting(GLOBAL[6], value);
  for (const { name, was } of others) {
    const isOverwritten = was !== value && settingOf(name) === value;
    if (isOverwritten && was !== null && was !== OURS) writeIfPresent(name, was);
  }
}

/**
 * Stops this host from sending ICMP redirects. When it forwards a client's packet to a backend on
 * the same link, it would tell the client to use the direct path, which bypasses NAT. The client
 * ignores such redirects, but they use up the kernel's rate limit for ICMP, so that ICMP errors
 * which the client needs would not be sent.
 */
function stopRedirects(): void {
  for (const link of linksOf(4)) {
    const redirects = `net/ipv4/conf/${link}/send_redirects`;
    if (settingOf(redirects) === '1') changeSetting(redirects, '0');
  }
}

/** The names of the interfaces, and `all` and `default`. None if the kernel lacks the family. */
function linksOf(family: IpFamily): string[] {
  const folder = `/proc/sys/net/ipv${family}/conf`;
  return existsSync(folder) ? readdirSync(folder) : [];
}

/** The interfaces that forward IPv6 whatever the global setting says. */
function forcedLinks(): string[] {
  return linksOf(6).filter(
    (link) => isNftInterface(link) && settingOf(`net/ipv6/conf/${link}/force_forwarding`) === '1',
  );
}

function forwardingOf(family: IpFamily, link: string): string {
  return `net/ipv${family}/conf/${link}/forwarding`;
}

function isOffOrOurs(name: string): boolean {
  const value = settingOf(name);
  return value === '0' || value === OURS;
}

/** Writes a setting of an interface, which may have been deleted meanwhile. */
function writeIfPresent(name: string, value: string): void {
  try {
    writeSetting(name, value);
  } catch (error) {
    if (settingOf(name) !== null) throw error;
  }
}
