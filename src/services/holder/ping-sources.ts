/**
 * Chooses the source of a ping or of an ARP or NDP request. A link for Services often has no
 * address of the host, and with kube-proxy's `strictARP` no host answers ARP on it.
 */
import { inSubnet, ipFamily, isLinkLocal6 } from '../../base/ip.ts';
import type { Claim, Link, PingTarget } from '../../vip/ports.ts';

const ALL_NODES = 'ff02::1';

export class PingSources {
  readonly #listLinks: () => readonly Link[];
  /** The host's links, listed again only when the caller's `link` has been replaced. */
  #listed: { readonly link: Link; readonly all: readonly Link[] } | null = null;

  constructor(listLinks: () => readonly Link[]) {
    this.#listLinks = listLinks;
  }

  /** An address of the link in the family of `peer`. A link-local one is the last choice. */
  onLink(link: Link, peer: string): string | undefined {
    return ownAddress(link, peer) ?? (ipFamily(peer) === 6 ? this.#linkLocal(link) : undefined);
  }

  /** A responder returns the request to its sender's MAC, whatever its source. */
  toVip(link: Link, vip: Claim): readonly PingTarget[] {
    const source = this.onLink(link, vip.address) ?? this.#borrowed(link, vip.address);
    return source === undefined ? [] : [{ ...vip, source }];
  }

  /**
   * Without an address on the link, two requests go to the host's MAC. One is link-local, and needs
   * IPv6. The other is from an address on another link, and `rp_filter` may drop it.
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

  /** From the subnet of `peer`, or else from the link with the default route. Never a VIP. */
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
