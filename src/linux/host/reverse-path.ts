/**
 * Relaxes the kernel's reverse path filter. A strict `rp_filter` drops a packet that arrives on
 * another interface than the one by which a reply would leave. On a host with several interfaces,
 * that affects a VIP's clients if they are behind a router on another interface, in another
 * member's pod network, or on a subnet to which the host has a second NIC. It also affects replies
 * to local pods.
 *
 * So the VIP's interface and the interface of the default route are set to loose mode. All other
 * interfaces keep their setting, which may be there to keep pods from spoofing addresses. IPv6 has
 * no such setting.
 */
import type { VipPlacement } from '../../vip/ports.ts';
import { defaultRoute } from '../netlink/address-table.ts';
import { NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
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
 */
export function setLooseRpFilter(vips: readonly VipPlacement[]): void {
  const links = vips.filter(({ address }) => !address.includes(':')).map((vip) => vip.interface);
  if (links.length === 0) return;
  const forAll = modeOf('all');
  for (const link of new Set([...links, ...defaultLink()])) {
    if (Math.max(forAll, modeOf(link)) === STRICT) set(link);
  }
}

function defaultLink(): readonly string[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  const route = defaultRoute(socket, 4);
  return route === null ? [] : [route.interface];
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
