/**
 * Makes processes on the holder connect to a VIP from the host's own address. By default the kernel
 * picks the VIP itself as their source, and such a connection cannot continue once the VIP moves.
 *
 * To change that, a second route of type `local` is added for the VIP. It takes precedence over the
 * kernel's own, and names the preferred source. Any local route makes the host answer for the VIP,
 * so this one must not remain when the fence is gone. The routes therefore belong to a TUN device,
 * which carries no packets. The kernel deletes the device and its routes when this process ends.
 */

import { closeSync } from 'node:fs';
import { ipBytes } from '../../base/ip.ts';
import { RTA_DST, RTA_OIF, RTN_LOCAL } from '../constants.ts';
import { Errno, interfaceIndex, unless } from '../libc.ts';
import { attribute, u32 } from '../netlink/message.ts';
import { AF_INET, AF_INET6, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket, NLM_F_CREATE } from '../netlink/socket.ts';
import { createTunDevice } from '../packets/self-test-device.ts';

export const SOURCE_DEVICE = 'holdfast-src';

/** linux/rtnetlink.h */
const RTM_NEWROUTE = 24;
const RTM_DELROUTE = 25;
const RTA_SRC = 2;
const RTA_PREFSRC = 7;
const RT_TABLE_LOCAL = 255;
const RTPROT_STATIC = 4;
const RT_SCOPE_HOST = 254;

export class SourceRoutes {
  readonly #fd = createTunDevice(SOURCE_DEVICE);
  readonly #index = interfaceIndex(SOURCE_DEVICE);
  readonly #socket = new NetlinkSocket(NETLINK_ROUTE);

  /** False if another process has deleted the device, and with it the routes. */
  exists(): boolean {
    return interfaceIndex(SOURCE_DEVICE) === this.#index;
  }

  /** Adds the route that makes local connections to `vip` come from `source`. Idempotent. */
  add(vip: string, source: string): void {
    // Without NLM_F_APPEND, an IPv4 route is inserted before existing routes to the same
    // destination, and so takes precedence over the kernel's own.
    const request = { type: RTM_NEWROUTE, flags: NLM_F_CREATE, what: `add a route to ${vip}` };
    for (const route of this.#routesTo(vip)) {
      const payload = Buffer.concat([route, attribute(RTA_PREFSRC, ipBytes(source))]);
      unless([Errno.EEXIST], () => this.#socket.acknowledge({ ...request, payload }));
    }
  }

  remove(vip: string): void {
    const request = { type: RTM_DELROUTE, what: `delete the route to ${vip}` };
    for (const payload of this.#routesTo(vip)) {
      unless([Errno.ESRCH, Errno.ENODEV], () => this.#socket.acknowledge({ ...request, payload }));
    }
  }

  close(): void {
    closeSync(this.#fd);
    this.#socket.close();
  }

  /**
   * Encodes the routes that take precedence over the kernel's local route to the VIP. IPv4 needs
   * one. For IPv6, no route can have a lower metric than the kernel's, but a route for a source
   * prefix wins (CONFIG_IPV6_SUBTREES). Such a route also hides the kernel's route from all other
   * sources, so there are two, one for each half of the address space.
   */
  #routesTo(vip: string): readonly Buffer[] {
    const bytes = ipBytes(vip);
    const isIpv4 = bytes.length === 4;
    const route = Buffer.concat([
      // struct rtmsg
      Uint8Array.of(isIpv4 ? AF_INET : AF_INET6, bytes.length * 8, isIpv4 ? 0 : 1, 0),
      Uint8Array.of(RT_TABLE_LOCAL, RTPROT_STATIC, RT_SCOPE_HOST, RTN_LOCAL),
      u32(0),
      attribute(RTA_DST, bytes),
      attribute(RTA_OIF, u32(this.#index)),
    ]);
    if (isIpv4) return [route];
    return ['8000::', '::'].map((half) =>
      Buffer.concat([route, attribute(RTA_SRC, ipBytes(half))]),
    );
  }
}
