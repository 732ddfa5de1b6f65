/**
 * Chooses the source address for the pings and the ARP or NDP requests by which this host checks
 * other members and their VIPs.
 *
 * That is easy if the host has an address on the link. But a VLAN for Service VIPs often has none
 * of the hosts' addresses, and with kube-proxy's `strictARP`, no host answers ARP there for an
 * address of another link. The host then pings from its IPv6 link-local address, or *borrows* an
 * address from another link.
 */
import { inSubnet, ipFamily, isLinkLocal6 } from '../../base/ip.ts';
import type { Claim, Link, PingTarget } from '../../vip/ports.ts';

const ALL_NODES = 'ff02::1';

export class PingSources {
  readonly #listLinks: () => readonly Link[];
  /**
   * Caches the list of the host's links. When the host's network changes, callers pass a new `link`
   * object, and that renews the list.
   */
  #listed: { readonly link: Link; readonly all: readonly Link[] } | null = null;

  constructor(listLinks: () => readonly Link[]) {
    this.#listLinks = listLinks;
  }

  /**
   * An address of this host on the link, in the same IP family as `peer`. For IPv6, the link-local
   * address is used if there is no other.
   */
  onLink(link: Link, peer: string): string | undefined {
    return ownAddress(link, peer) ?? (ipFamily(peer) === 6 ? this.#linkLocal(link) : undefined);
  }

  /**
   * The ping for a VIP, if this host has any usable source. The holder's eBPF program replies
   * straight to the sender's MAC, without routing, so a borrowed source works too.
   */
  toVip(link: Link, vip: Claim): readonly PingTarget[] {
    const source = this.onLink(link, vip.address) ?? this.#borrowed(link, vip.address);
    return source === undefined ? [] : [{ ...vip, source }];
  }

  /**
   * The pings to send to another member's host. One is enough if this host has an address on the
   * link. Otherwise two kinds are sent, because either can fail. The first goes from the link-local
   * address to the all-nodes address, at the member's MAC, and needs IPv6. The second has a
   * borrowed source, and the member's `rp_filter` may drop it.
   */
  toHost(link: Link, host: Claim): readonly PingTarget[] {
    const own = ownAddress(link, host.address);
    if (own !== undefined) return [{ ...host, source: own }];
    const [linkLocal, borrowed] = [this.#linkLocal(link), this.#borrowed(link, host.address)];
    return [
      ...(linkLocal ? [{ ...host, source: linkLocal, destination: ALL_NODES }] : []),
      ...(borrowed ? [{ ...host, source: borrowed, repliesElsewhere: true as const }] : []),
    ];
  }

  #linkLocal(link: Link): string | undefined {
    const { addresses = [] } = this.#all(link).find(({ index }) => index === link.index) ?? {};
    return addresses.find(({ address }) => isLinkLocal6(address))?.address;
  }

  /**
   * An address of this host from any link: one in the subnet of `peer`, or else one of the link
   * with the default route. A /32 or /128 is never chosen, because it may be a VIP that moves away.
   */
  #borrowed(link: Link, peer: string): string | undefined {
    const family = ipFamily(peer);
    const usable = ({ addresses }: Link): Link['addresses'] =>
      addresses.filter(
        ({ address, prefixLength }) =>
          ipFamily(address) === family &&
          !isLinkLocal6(address) &&
          prefixLength < (family === 4 ? 32 : 128),
      );
    const all = this.#all(link);
    const near = all.flatMap(usable).find((it) => inSubnet(peer, it.address, it.prefixLength));
    const uplink = all.find(({ defaultRouteOf }) => defaultRouteOf.some((it) => it === family));
    return (near ?? (uplink && usable(uplink)[0]))?.address;
  }

  #all(link: Link): readonly Link[] {
    if (this.#listed?.link !== link) this.#listed = { link, all: this.#listLinks() };
    return this.#listed.all;
  }
}

function ownAddress({ addresses }: Link, peer: string): string | undefined {
  return addresses.find(({ address }) => ipFamily(address) === ipFamily(peer))?.address;
}
