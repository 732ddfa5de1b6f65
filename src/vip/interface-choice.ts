/**
 * Chooses the interface for a VIP, and checks whether this host could hold its VIPs. Pure.
 *
 * Unless an interface is configured, the subnet decides. If n1 has 10.0.0.1/24 on eth0, the VIP
 * 10.0.0.100 is *near* eth0, and goes there. A routed VIP may be near no interface. It then goes on
 * an *uplink*, an interface on which traffic from routers arrives. A `Link` is one interface.
 */
import { unreachable } from '../base/assert.ts';
import { noSubnetText, parseInterfaceSelector } from '../base/interface-selector.ts';
import { type IpFamily, inSubnet, ipFamily, subnetTest } from '../base/ip.ts';
import type { Link, VipPlacement } from './ports.ts';

/** A link without layer 2, which has a VIP in its subnet while no Ethernet interface does. */
export interface Tunnel {
  readonly name: string;
  /**
   * The subnet is larger than that of a usual LAN, such as 10.0.0.0/8. It may then only overlap
   * addresses that routers bring to another interface.
   */
  readonly isWide: boolean;
}

const LAN_PREFIX_LENGTH = { 4: 24, 6: 64 } as const;

export type Placement =
  | {
      readonly interface: string;
      /** A warning for the operator, or null. */
      readonly warning: string | null;
      readonly tunnel?: Tunnel;
    }
  | { readonly refused: string; readonly tunnel?: Tunnel };

export interface PlacementHints {
  /** The configured interface, as a selector (base/interface-selector.ts). */
  readonly wanted?: string | null;
  /** Routers deliver the VIP, so it need not be in a subnet of this host. */
  readonly isRouted?: boolean;
}

/** Returns the configured interface, or else the one in the VIP's subnet. */
export function placeVip(
  address: string,
  links: readonly Link[],
  hints: PlacementHints = {},
): Placement {
  const family = ipFamily(address);
  if (family === null) return { refused: `${address} is not an IP address` };
  const near = linksNear(address, links);
  const tunnel = hints.isRouted || best(near) ? undefined : tunnelOf(address, family, near);
  const onTunnel = tunnel === undefined ? null : { refused: inTunnel(address, tunnel), tunnel };
  if (hints.wanted != null) {
    const link = select(hints.wanted, { family, links, near });
    if ('refused' in link) return link;
    if (link.mac === null)
      return onTunnel ?? { refused: `interface ${link.name} has no MAC address` };
    // Routers may bring the address to this link, so an explicit choice is not refused.
    if (onTunnel)
      return { interface: link.name, warning: onTunnel.refused, tunnel: onTunnel.tunnel };
    return {
      interface: link.name,
      warning: hints.isRouted || near.includes(link) ? null : outside(address, link),
    };
  }
  const chosen = best(near) ?? (hints.isRouted ? bestUplink(links) : undefined);
  if (chosen !== undefined) return { interface: chosen.name, warning: null };
  if (hints.isRouted) return { refused: 'no Ethernet interface leads to a router' };
  return onTunnel ?? { refused: `${noSubnetText} ${address} in it, and none was named` };
}

function tunnelOf(address: string, family: IpFamily, [link]: readonly Link[]): Tunnel | undefined {
  if (link === undefined) return undefined;
  const subnets = indexOf(link).subnets.filter((it) => contains(it, address));
  const isWide = subnets.every(({ prefixLength }) => prefixLength < LAN_PREFIX_LENGTH[family]);
  return { name: link.name, isWide };
}

/** A VIP moves by ARP or NDP, which WireGuard, tun, GRE and IP-in-IP links do not carry. */
export function inTunnel(what: string, tunnel: Tunnel): string {
  return (
    `${what} is in the subnet of ${tunnel.name}, a tunnel without layer 2, ` +
    'whose clients cannot follow a VIP'
  );
}

/**
 * The interfaces that have the VIP in one of their subnets. Another tool may have put the VIP
 * itself on the wrong interface, as 10.0.0.100/24, which makes that interface look right. Such an
 * interface counts only if no interface has the subnet through another address.
 */
function linksNear(address: string, links: readonly Link[]): readonly Link[] {
  const near = links.filter((link) => !link.loopback && isNear(address, link));
  const own = near.filter((link) =>
    indexOf(link).subnets.some((each) => each.address !== address && contains(each, address)),
  );
  return own.length > 0 ? own : near;
}

/**
 * Where the fence is needed in addition to each VIP's own interface. Linux accepts packets for an
 * address on any interface, so clients could also reach a VIP through a second NIC in its subnet,
 * through any uplink, and through an interface on which another program has configured the VIP.
 */
export function otherPlaces(
  vips: readonly VipPlacement[],
  links: readonly Link[],
): readonly VipPlacement[] {
  const places: VipPlacement[] = [];
  const isLinkLocal = ({ address }: { readonly address: string }): boolean =>
    address.startsWith('fe80:');
  const hasLinkLocal = vips.some(isLinkLocal);
  for (const link of links) {
    // Skip interfaces with only a link-local address early. A Kubernetes node has one for each pod.
    const hasAddress = link.addresses.some((each) => hasLinkLocal || !isLinkLocal(each));
    if (!link.isUplink && (link.mac === null || link.loopback || !hasAddress)) continue;
    const { all, hasInSubnet } = indexOf(link);
    for (const { address, interface: own } of vips) {
      if (own === link.name) continue;
      if (link.isUplink || all.has(address) || hasInSubnet(address)) {
        places.push({ address, interface: link.name });
      }
    }
  }
  return places;
}

/** Whether all of the VIPs are already configured here, as by a tool that Holdfast replaces. */
export function areConfiguredHere(vips: readonly VipPlacement[], links: readonly Link[]): boolean {
  return vips.every((vip) =>
    links.some(({ name, addresses }) => {
      return name === vip.interface && addresses.some(({ address }) => address === vip.address);
    }),
  );
}

/** Whether the address is in a subnet of the link, or configured on it. */
export const reaches = (vip: string, link: Link): boolean =>
  isNear(vip, link) || indexOf(link).all.has(vip);

interface Choice {
  readonly family: IpFamily;
  readonly links: readonly Link[];
  /** The links with the VIP in one of their subnets. */
  readonly near: readonly Link[];
}

function select(wanted: string, { family, links, near }: Choice): Link | { refused: string } {
  const parsed = parseInterfaceSelector(wanted);
  if ('problem' in parsed) return { refused: `interface ${wanted}: ${parsed.problem}` };
  const { selector } = parsed;
  switch (selector.by) {
    case 'name': {
      const link = links.find(({ name }) => name === selector.name);
      return link ?? { refused: `interface ${selector.name} does not exist` };
    }
    case 'mac': {
      const same = links.filter(({ mac }) => mac === selector.mac);
      // A bond shares its MAC address with its ports and its VLANs. Prefer the interface in the
      // VIP's subnet, and otherwise the one that is stacked on top of the others.
      const link = best(same.filter((each) => near.includes(each))) ?? topmost(same);
      return link ?? { refused: `no interface has the MAC ${selector.mac}` };
    }
    case 'subnet': {
      const { network, prefixLength } = selector;
      const inside = links.filter(({ loopback, addresses }) =>
        addresses.some(({ address }) => !loopback && inSubnet(address, network, prefixLength)),
      );
      return (
        best(inside) ?? { refused: `no interface has an address in ${network}/${prefixLength}` }
      );
    }
    case 'default-route': {
      const link = links.find(({ defaultRouteOf }) => defaultRouteOf.includes(family));
      return link ?? { refused: `there is no default route for IPv${family}` };
    }
    case 'subnet-or-route': {
      const link =
        best(near) ??
        best(links.filter(({ defaultRouteOf }) => defaultRouteOf.includes(family))) ??
        bestUplink(links);
      return link ?? { refused: 'no Ethernet interface has an address' };
    }
    default:
      return unreachable(selector);
  }
}

/** The first Ethernet interface that is up, or else the first that is down. */
function best(links: readonly Link[]): Link | undefined {
  const ethernet = links.filter((link) => link.mac !== null);
  return ethernet.find((link) => link.up) ?? ethernet[0];
}

/**
 * The interface for a routed VIP. Only a running agent sets `isUplink`. Commands such as `init`
 * fall back on the interface of the default route, and then on any interface with an address.
 */
function bestUplink(links: readonly Link[]): Link | undefined {
  return (
    best(links.filter(({ isUplink }) => isUplink)) ??
    best(links.filter(({ defaultRouteOf }) => defaultRouteOf.length > 0)) ??
    best(links.filter((link) => link.addresses.some(({ address }) => !address.startsWith('fe80:'))))
  );
}

/** An interface on which none of the others is stacked: a bond, for example, and not its ports. */
function topmost(links: readonly Link[]): Link | undefined {
  return best(links.filter(({ name }) => !links.some(({ carriers }) => carriers.includes(name))));
}

export interface Eligibility {
  readonly eligible: boolean;
  readonly reason: string;
}

/** Whether the interfaces of all VIPs exist and are up. */
export function vipEligibility(vips: readonly VipPlacement[], links: readonly Link[]): Eligibility {
  for (const vip of vips) {
    const problem = linkProblem(vip.interface, links);
    if (problem !== null) return { eligible: false, reason: problem };
  }
  return { eligible: true, reason: 'all VIP interfaces are up' };
}

/** Why this interface cannot carry a VIP now, or null. */
export function linkProblem(name: string, links: readonly Link[]): string | null {
  const link = links.find((candidate) => candidate.name === name);
  if (link === undefined) return `interface ${name} does not exist`;
  if (link.mac === null) return `interface ${name} has no MAC address`;
  return link.up ? null : `interface ${name} is down or has no carrier`;
}

/** Whether the VIP is in a subnet of the link. A /32 or /128 is not a subnet. */
export function isNear(address: string, link: Pick<Link, 'addresses'>): boolean {
  return indexOf(link).hasInSubnet(address);
}

type Addresses = Link['addresses'];

interface AddressIndex {
  readonly all: ReadonlySet<string>;
  readonly subnets: Addresses;
  readonly hasInSubnet: (address: string) => boolean;
}

/**
 * Caches a look-up structure for each interface's addresses. On a holder, those include every VIP,
 * so searching the plain list once for each VIP would take quadratic time.
 */
const indexes = new WeakMap<Addresses, AddressIndex>();

function indexOf({ addresses }: Pick<Link, 'addresses'>): AddressIndex {
  const known = indexes.get(addresses);
  if (known !== undefined) return known;
  const subnets = addresses.filter((it) => it.prefixLength < (it.address.includes(':') ? 128 : 32));
  const all = new Set(addresses.map(({ address }) => address));
  const index = { all, subnets, hasInSubnet: subnetTest(subnets) };
  indexes.set(addresses, index);
  return index;
}

function contains(subnet: Addresses[number], address: string): boolean {
  return inSubnet(address, subnet.address, subnet.prefixLength);
}

function outside(address: string, link: Link): string {
  return `${address} is in no subnet of ${link.name}: only hosts that have a route will reach it`;
}
