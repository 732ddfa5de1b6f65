/**
 * Relaxes the kernel's reverse path filter. A strict `rp_filter` drops a packet that arrives on
 * another interface than the one by which a reply would leave. That affects a VIP's clients if they
 * are behind a router on another interface, in another member's pods on an overlay, or on a subnet
 * to which the host has a second NIC.
 *
 * So if the host has several ways to its clients, the VIP's interface and the interface of the
 * default route are set to loose mode. All other interfaces keep their setting, which may be there
 * to keep pods from spoofing addresses. IPv6 has no such setting.
 */
import type { VipPlacement } from '../../vip/ports.ts';
import { defaultRoute } from '../netlink/address-table.ts';
import { type LinkRow, listAddresses, listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { SELF_TEST_DEVICE } from '../packets/self-test-device.ts';
import { SOURCE_DEVICE } from './source-routes.ts';
import { changeSetting, settingOf } from './sysctls.ts';

/**
 * Values of `rp_filter` (ip-sysctl in the kernel docs). The kernel uses the higher of the
 * interface's own value and that of `conf/all`.
 */
const STRICT = 1;
const LOOSE = 2;

/**
 * Changes a strict `rp_filter` to loose on the IPv4 VIPs' interfaces and on the default route's.
 * The change lasts until Holdfast restores the sysctls that it has changed (sysctls.ts).
 *
 * @param evenWithOneWay for a caller whose own routing rules need loose mode
 */
export function setLooseRpFilter(vips: readonly VipPlacement[], evenWithOneWay = false): void {
  const links = vips.filter(({ address }) => !address.includes(':')).map((vip) => vip.interface);
  if (links.length === 0) return;
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const used = new Set(links.concat(defaultRoute(socket, 4)?.interface ?? []));
  const forAll = modeOf('all');
  const strict = [...used].filter((link) => Math.max(forAll, modeOf(link)) === STRICT);
  if (strict.length > 0 && (evenWithOneWay || waysOut(socket, used).length > 1))
    strict.forEach(set);
}

/**
 * The interfaces by which a reply could leave. This goes by interfaces and not by routes, because
 * an interface appears before its routes do, and the agent does not watch IPv4 routes. This host's
 * own pods do not count, because no data path brings their packets back from another host.
 */
function waysOut(socket: NetlinkSocket, used: ReadonlySet<string>): readonly LinkRow[] {
  const own = [SELF_TEST_DEVICE, SOURCE_DEVICE];
  const links = listLinks(socket).filter(({ loopback, name }) => !loopback && !own.includes(name));
  const ipv4 = listAddresses(socket).filter(({ address }) => !address.includes(':'));
  const addressed = new Set(ipv4.map(({ index }) => index));
  const parents = new Set(links.map(({ parent, isPair }) => (isPair ? null : parent)));
  // A host that is itself a container has veths as its NICs, so only the name shows a pod's veth.
  const others = links.filter(({ isPair, name }) => !isPair || !/^(veth|cali)/.test(name));
  return links.filter((link) => {
    const { name, index, up, master, bridge } = link;
    if (used.has(name)) return true;
    const isPodBridge = bridge !== null && !others.some((port) => port.master === index);
    if (isPodBridge || !others.includes(link)) return false;
    return addressed.has(index) || (up && master === null && !parents.has(index));
  });
}

const nameOf = (link: string): string => `net/ipv4/conf/${link}/rp_filter`;

/** The mode of `rp_filter`; 0 if the interface no longer exists. */
const modeOf = (link: string): number => Number(settingOf(nameOf(link)));

function set(link: string): void {
  try {
    changeSetting(nameOf(link), String(LOOSE));
  } catch {
    // A container may lack permission to write the sysctl. That is tolerated, because clients in
    // the VIP's subnet are still served, and `doctor` reports that other clients may not be.
  }
}
