/**
 * Finds out whether this host forwards the packets of NAT to a backend on another host. Holdfast
 * never turns IP forwarding on, because that would make the host a router for all its neighbors.
 *
 * The global sysctl must be on, because clients may arrive on any interface. IPv4 forwarding can
 * still be off on a single interface, so the interfaces of the VIP and of the backends are checked
 * too. No other interface is read, because a node may have thousands.
 */
import { ipBytes, ipFamily } from '../../base/ip.ts';
import { sameData } from '../../base/same-data.ts';
import { mapping, type Work } from '../../base/slices.ts';
import type { ForwardPlan, IpForwarding } from '../../lb/ports.ts';
import { RT_SCOPE_UNIVERSE, RTN_LOCAL } from '../constants.ts';
import { interfaceName } from '../libc.ts';
import { decodeHops, listAddresses, lookUpRoute, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { changeSetting, dotted, settingOf } from './sysctls.ts';

export const FORWARDING = { 4: 'net/ipv4/ip_forward', 6: 'net/ipv6/conf/all/forwarding' } as const;
/** The offset of the route's type in struct rtmsg. */
const TYPE_AT = 7;
/** Looking up more routes at once would block the event loop, so they count as changed. */
const MAX_COMPARED_ROUTES = 64;

interface Route {
  readonly isLocal: boolean;
  readonly links: readonly string[];
}

/** Routes and sysctls are cached until the next {@link refresh}. */
export class HostForwarding implements IpForwarding {
  readonly #routes = new Map<string, Route>();
  readonly #isOff = new Map<string, boolean>();
  #isMultihomed: boolean | undefined;

  missingSysctl(vip: string, backends: readonly { readonly address: string }[]): string | null {
    const family = ipFamily(vip) ?? 4;
    // This is read even if all backends are local, so that `refresh` knows of it.
    const isOff = this.#readsOff(FORWARDING[family]);
    if (backends.every(({ address }) => this.#routeTo(address).isLocal)) return null;
    if (isOff) return dotted(FORWARDING[family]);
    if (family === 6) return null;
    const names = [...this.#linksTo([{ address: vip }, ...backends])].map(
      (link) => `net/ipv4/conf/${link}/forwarding`,
    );
    const missing = names.find((name) => this.#readsOff(name));
    return missing === undefined ? null : dotted(missing);
  }

  isMultihomed(): boolean {
    if (this.#isMultihomed !== undefined) return this.#isMultihomed;
    using socket = new NetlinkSocket(NETLINK_ROUTE);
    const addresses = listAddresses(socket).filter(({ scope }) => scope === RT_SCOPE_UNIVERSE);
    this.#isMultihomed = new Set(addresses.map(({ index }) => index)).size > 1;
    return this.#isMultihomed;
  }

  refresh(): boolean {
    const [settings, routes] = [[...this.#isOff], [...this.#routes]];
    const wasMultihomed = this.#isMultihomed;
    this.#isMultihomed = undefined;
    this.#isOff.clear();
    this.#routes.clear();
    if (settings.some(([name, wasOff]) => this.#readsOff(name) !== wasOff)) return true;
    // Routes matter only while a sysctl is off.
    if (!settings.some(([, isOff]) => isOff)) return false;
    if (wasMultihomed !== undefined && wasMultihomed !== this.isMultihomed()) return true;
    if (routes.length > MAX_COMPARED_ROUTES) return true;
    return routes.some(([address, route]) => !sameData(route, this.#routeTo(address)));
  }

  /**
   * Stops ICMP redirects on the interfaces of the backends. When this host forwards a client's
   * packet to a backend on the same link, it would tell the client to use the direct path, which
   * bypasses NAT. The client ignores such redirects, but they use up the kernel's rate limit for
   * ICMP, so that ICMP errors which the client needs would not be sent.
   */
  *stopRedirects(plans: readonly Pick<ForwardPlan, 'backends'>[]): Work {
    if (plans.length === 0 || settingOf(FORWARDING[4]) === '0') return;
    const links = yield* mapping(plans, ({ backends }) => [...this.#linksTo(backends)]);
    for (const link of new Set(['all', ...links.flat()])) {
      const name = `net/ipv4/conf/${link}/send_redirects`;
      if (settingOf(name) === '1') changeSetting(name, '0');
    }
  }

  #readsOff(name: string): boolean {
    const isOff = this.#isOff.get(name) ?? settingOf(name) === '0';
    this.#isOff.set(name, isOff);
    return isOff;
  }

  #linksTo(hosts: readonly { readonly address: string }[]): ReadonlySet<string> {
    return new Set(hosts.flatMap(({ address }) => this.#routeTo(address).links));
  }

  #routeTo(address: string): Route {
    const known = this.#routes.get(address);
    if (known !== undefined) return known;
    using socket = new NetlinkSocket(NETLINK_ROUTE);
    const message = lookUpRoute(socket, ipBytes(address), null) ?? Buffer.alloc(0);
    const links = decodeHops(message).flatMap(({ index }) => interfaceName(index) ?? []);
    const route = { isLocal: message[TYPE_AT] === RTN_LOCAL, links };
    this.#routes.set(address, route);
    return route;
  }
}
