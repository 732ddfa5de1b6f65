/**
 * Adds a kernel route to each routed VIP, which a routing daemon such as FRR or BIRD then
 * announces. Also looks up which interfaces existing routes use.
 */

import { existsSync } from 'node:fs';
import { type IpFamily, ipBytes, parseIp } from '../../base/ip.ts';
import { RT_SCOPE_LINK, RTA_DST, RTA_OIF, RTA_TABLE, RTN_UNICAST } from '../constants.ts';
import { readSetting } from '../host/sysctls.ts';
import { Errno, interfaceIndex, unless } from '../libc.ts';
import { createTunDevice } from '../packets/self-test-device.ts';
import { listOurs, removeAddresses } from './address-table.ts';
import { attribute, u32 } from './message.ts';
import { AF_INET, AF_INET6, decodeHops, lookUpRoute, NETLINK_ROUTE } from './rtnetlink.ts';
import { NetlinkSocket, NLM_F_CREATE } from './socket.ts';

const ROUTE_DEVICE = 'holdfast-vip';

/** linux/rtnetlink.h */
const RTM_NEWROUTE = 24;
const RTM_DELROUTE = 25;
const RTA_PRIORITY = 6;
/**
 * With this metric, our route wins over a route to the same VIP that FRR (metric 20) or BIRD
 * (metric 32) has learned from another host.
 */
const METRIC = 1;

interface RouteOptions {
  readonly table: number;
  readonly protocol: number;
}

/**
 * A TUN device that carries the host routes. The kernel deletes it, with its routes, when this
 * process ends.
 */
export class RouteDevice {
  readonly #socket = new NetlinkSocket(NETLINK_ROUTE);
  readonly #options: RouteOptions;
  readonly #index: number;

  constructor(options: RouteOptions) {
    createTunDevice(ROUTE_DEVICE);
    this.#options = options;
    this.#index = interfaceIndex(ROUTE_DEVICE);
  }

  families(): readonly IpFamily[] {
    const disabled = `net/ipv6/conf/${ROUTE_DEVICE}/disable_ipv6`;
    return existsSync(`/proc/sys/${disabled}`) && readSetting(disabled) === '0' ? [4, 6] : [4];
  }

  add(address: string): void {
    const request = { type: RTM_NEWROUTE, flags: NLM_F_CREATE, what: `add a route to ${address}` };
    const payload = this.#route(address);
    unless([Errno.EEXIST], () => this.#socket.acknowledge({ ...request, payload }));
  }

  remove(address: string): void {
    const request = { type: RTM_DELROUTE, what: `delete the route to ${address}` };
    const payload = this.#route(address);
    unless([Errno.ESRCH], () => this.#socket.acknowledge({ ...request, payload }));
  }

  /**
   * Removes those of these addresses that Holdfast has put on an interface, as it does with a
   * control-plane VIP. While such an address exists, FRR announces it as a connected route.
   */
  expire(addresses: readonly string[]): void {
    const ours = new Set(listOurs(this.#socket).map(({ address }) => address));
    removeAddresses(
      this.#socket,
      addresses.filter((address) => ours.has(address)),
    );
  }

  #route(address: string): Buffer {
    const { table, protocol } = this.#options;
    const bytes = ipBytes(address);
    const family = bytes.length === 4 ? AF_INET : AF_INET6;
    return Buffer.concat([
      // struct rtmsg
      Uint8Array.of(family, bytes.length * 8, 0, 0, 0, protocol, RT_SCOPE_LINK, RTN_UNICAST),
      u32(0),
      attribute(RTA_DST, bytes),
      attribute(RTA_OIF, u32(this.#index)),
      attribute(RTA_PRIORITY, u32(METRIC)),
      attribute(RTA_TABLE, u32(table)),
    ]);
  }
}

/** The interface indexes of all next hops of the routes to these addresses. */
export function interfacesTowards(addresses: readonly string[]): readonly number[] {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return addresses.flatMap((address) => {
    const bytes = parseIp(address);
    const route = bytes && lookUpRoute(socket, bytes, null);
    return route === null ? [] : decodeHops(route).map(({ index }) => index);
  });
}
