/**
 * Detects bridges whose frames pass through netfilter (br_netfilter, which Kubernetes requires). On
 * such a bridge, DNAT happens before routing. If the backend is behind the same bridge, the frame
 * would have to leave by the port on which it arrived. A bridge does not do that, so the client
 * hangs.
 */

import { readFileSync } from 'node:fs';
import { type IpFamily, ipFamily, parseIp } from '../../base/ip.ts';
import { optionalText } from '../../base/optional-files.ts';
import { linkAt, NETLINK_ROUTE, routeTo } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';

const ANY = '0.0.0.0';
const SETTING: Readonly<Record<IpFamily, string>> = {
  4: 'bridge-nf-call-iptables',
  6: 'bridge-nf-call-ip6tables',
};

/** Why the kernel would not forward clients that arrive on the backend's link, or null. */
export function bridgeInTheWay(socket: NetlinkSocket, backend: string): string | null {
  const family = ipFamily(backend);
  const bytes = parseIp(backend);
  if (family === null || bytes === null) return null;
  const route = routeTo(socket, bytes, null);
  const link = route && linkAt(socket, route.index);
  if (link === null || link.bridge === null) return null;
  if (!link.bridge.filtered.includes(family) && !isSet(family)) return null;
  return (
    `${link.name} passes bridged frames through the firewall (${SETTING[family]}) and ` +
    'drops DNAT traffic'
  );
}

/**
 * Like {@link bridgeInTheWay}, but for the pods on other nodes. To find the link that leads to
 * those pods, it takes an IPv4 route whose gateway is one of `nodes`, as the route to a node's pod
 * subnet is. If `nodes` has only IPv6 addresses, they cannot be compared with the gateways, so any
 * route with a gateway is taken, except a default route.
 */
export function bridgeBeforePods(nodes: readonly string[]): string | null {
  const dotted = (hex = ''): string => Buffer.from(hex, 'hex').reverse().join('.');
  const routes = readFileSync('/proc/net/route', 'utf8')
    .trim()
    .split('\n')
    .slice(1)
    .map((line) => line.split('\t'))
    .map(([, subnet, gateway]) => ({ subnet: dotted(subnet), gateway: dotted(gateway) }));
  const routers = routes.filter(({ subnet }) => subnet === ANY).map(({ gateway }) => gateway);
  const areIpv6 = nodes.length > 0 && nodes.every((node) => ipFamily(node) === 6);
  const isNode = (gateway: string): boolean =>
    areIpv6 ? gateway !== ANY && !routers.includes(gateway) : nodes.includes(gateway);
  const route = routes.find(({ subnet, gateway }) => subnet !== ANY && isNode(gateway));
  if (route === undefined) return null;
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  // Ask about the link to the subnet, not the link to its gateway. An IP-in-IP route also names the
  // node as its gateway, but leaves through a tunnel.
  return bridgeInTheWay(socket, route.subnet);
}

/**
 * Whether the sysctl turns filtering on for all bridges of this namespace. Without br_netfilter,
 * its file does not exist.
 */
function isSet(family: IpFamily): boolean {
  return (optionalText(`/proc/sys/net/bridge/${SETTING[family]}`) ?? '0').trim() !== '0';
}
