/** The part of the spec that announces VIPs to routers: by BGP, or as routes for a local daemon. */
import { isInterfaceName, unnumberedInterface } from '../../base/interface-selector.ts';
import { canonicalIp, type IpFamily, ipFamily, isLinkLocal6, splitZone } from '../../base/ip.ts';
import { formatSelector, type LabelSelector } from './label-selector.ts';

/** Path attributes of a VIP or pool. Unused fields are absent. */
export interface BgpAttributes {
  /** Standard (`65000:100`), large (`65000:1:2`) or a well-known name. */
  readonly communities?: readonly string[];
  /** Sent to iBGP peers only. */
  readonly localPreference?: number;
  readonly med?: number;
}

/** How a VIP or pool is announced. All fields are absent for ARP and NDP. */
export interface Announcement extends BgpAttributes {
  readonly announce?: 'bgp' | 'route';
  /** Every ready member announces the route, instead of a single holder. */
  readonly ecmp?: true;
  /** Pools only: the owner of each VIP announces it by ARP and NDP as well. */
  readonly arp?: true;
  /** Pools only: the names or addresses of the peers that get its routes. Absent for all. */
  readonly peers?: readonly string[];
  /** Pools only: the prefix length of its IPv4 routes (aggregation.ts). Absent for host routes. */
  readonly aggregationLength?: number;
  readonly aggregationLengthV6?: number;
}

export interface BfdSpec {
  readonly intervalMs: number;
  readonly multiplier: number;
}

/**
 * Names the Secret that holds a peer's password. The password itself is never replicated
 * (services/agent/password-store.ts).
 */
export interface SecretReference {
  readonly namespace: string;
  readonly name: string;
  /** A random value that changes with the password. */
  readonly version: string;
}

export interface BgpPeerSpec {
  /** Unique. Pools refer to a peer by its name or address. */
  readonly name?: string;
  /** As returned by {@link parsePeerAddress}. */
  readonly address: string;
  readonly port: number;
  readonly peerAs: number;
  /** Equal to `peerAs` for iBGP. */
  readonly localAs: number;
  /**
   * Names of the members that connect to this peer. If it is empty and there are no
   * `nodeSelectors`, all members connect.
   */
  readonly hosts: readonly string[];
  /**
   * Members whose Node matches one of these connect to the peer, in addition to those in `hosts`.
   * An empty list is left out.
   */
  readonly nodeSelectors?: readonly LabelSelector[];
  readonly multihop: boolean;
  readonly holdTimeMs: number;
  readonly sourceAddress?: string;
  readonly routerId?: string;
  /** A file on each host with the TCP MD5 password, which is never replicated. */
  readonly passwordFile?: string;
  /** Only for peers that Kubernetes owns. */
  readonly passwordSecret?: SecretReference;
  /** Copied from a BGPPeer, and not part of the spec document (ownership.ts). */
  readonly owner?: 'kubernetes';
  readonly bfd?: BfdSpec;
  /**
   * Asks for graceful restart. It is used only if the peer may keep all its routes while the agent
   * is down (graceful-restart.ts).
   */
  readonly gracefulRestart?: true;
  /** The address families to announce. Absent for both. */
  readonly families?: readonly FamilyName[];
}

/**
 * One label selector from a BGP peer's `nodeSelectors`, and the members whose Node it matches. The
 * controller looks those members up in Kubernetes.
 */
export interface SelectedHosts {
  /** As formatted by {@link formatSelector}. */
  readonly selector: string;
  readonly hosts: readonly string[];
}

export const familyNames = ['ipv4', 'ipv6'] as const;
export type FamilyName = (typeof familyNames)[number];

/** Where `announce: route` puts its routes. */
export interface RoutesSpec {
  readonly table: number;
  readonly protocol: number;
}

export interface RoutingSpec {
  /** Absent rather than empty. */
  readonly bgp?: { readonly peers: readonly BgpPeerSpec[] };
  /** Absent for {@link defaultRoutes}. */
  readonly routes?: RoutesSpec;
}

/** Peer addresses that stand for each host's default gateway, with their family. */
export const gatewayPeers: ReadonlyMap<string, 4 | 6> = new Map([
  ['gateway', 4],
  ['gateway6', 6],
]);

/**
 * The canonical form of a peer's address, or null. It is an IP address, a link-local address with
 * its interface (`fe80::1%eth1`), an unnumbered peer (`interface:eth1`) or a gateway.
 */
export function parsePeerAddress(text: string): string | null {
  if (gatewayPeers.has(text)) return text;
  const unnumbered = unnumberedInterface(text);
  if (unnumbered !== null) return isInterfaceName(unnumbered) ? text : null;
  const { ip, zone } = splitZone(text);
  if (zone === null) return isLinkLocal6(ip) ? null : canonicalIp(ip);
  return isLinkLocal6(ip) && isInterfaceName(zone) ? `${canonicalIp(ip)}%${zone}` : null;
}

export const peerAddressForms =
  'gateway, gateway6, an IP address, interface:eth1, or a link-local address like fe80::1%eth1';

/** The interface of a link-local or unnumbered peer; null for any other. */
export function peerInterface(address: string): string | null {
  return unnumberedInterface(address) ?? splitZone(address).zone;
}

/** The family of the peer's TCP connection. */
export function transportFamily(address: string): IpFamily {
  return gatewayPeers.get(address) ?? ipFamily(address) ?? 6;
}

/** A peer's `families` field, which is absent for both. */
export function familiesField(names: readonly FamilyName[] = []): Pick<BgpPeerSpec, 'families'> {
  const families = familyNames.filter((name) => names.includes(name));
  return families.length === 1 ? { families } : {};
}

export const holdTimeRangeMs = [3_000, 3_600_000] as const;
/**
 * A placeholder in {@link Announcement.peers} that stands for all peers that Kubernetes does not
 * own. It is never stored in the spec.
 */
export const specPeers = '<spec>';

export const MAX_PEERS = 256;
export const MAX_UINT32 = 0xffff_ffff;
export const peerDefaults = { port: 179, hosts: [], multihop: false, holdTimeMs: 9_000 } as const;
export const defaultBfd: BfdSpec = { intervalMs: 100, multiplier: 3 };
/** The main table, and a protocol number that iproute2 has not assigned. */
export const defaultRoutes: RoutesSpec = { table: 254, protocol: 72 };

interface Announced extends RoutingSpec {
  readonly vips: readonly Announcement[];
  readonly pools?: readonly Announcement[];
}

export function announcements({ vips, pools = [] }: Announced): readonly Announcement[] {
  return [...vips, ...pools].filter(({ announce }) => announce !== undefined);
}

export function usesRouting(spec: Announced): boolean {
  return spec.bgp !== undefined || spec.routes !== undefined || announcements(spec).length > 0;
}

export function usesEcmp({ vips, pools = [] }: Announced): boolean {
  return vips.some(({ ecmp }) => ecmp) || pools.some(({ ecmp }) => ecmp);
}

/**
 * The peers that `host` connects to. A host has only one session with each address, so if several
 * of its peers have the same address, only the first counts.
 */
export function peersOf(
  { bgp }: RoutingSpec,
  host: string,
  selected: readonly SelectedHosts[] = [],
): readonly BgpPeerSpec[] {
  const matched = selected.filter(({ hosts }) => hosts.includes(host));
  const own = new Set([host, ...matched.map(({ selector }) => scopeOfSelector(selector))]);
  const peers = (bgp?.peers ?? []).filter((peer) => {
    const scope = peerScope(peer);
    return scope.length === 0 || scope.some((it) => own.has(it));
  });
  return peers.filter((peer) => peers.find((it) => it.address === peer.address) === peer);
}

/** The peer's hosts and selectors, in a form that can be compared. Empty for all members. */
export function peerScope({ hosts, nodeSelectors }: BgpPeerSpec): readonly string[] {
  if (nodeSelectors === undefined) return hosts;
  return [...hosts, ...nodeSelectors.map((it) => scopeOfSelector(formatSelector(it)))];
}

/**
 * Stands for a selector in a list of host names. It contains a space, so it cannot equal a member's
 * name.
 */
function scopeOfSelector(text: string): string {
  return `Nodes ${text}`;
}

/**
 * Whether two peers describe the same session for some host: they have the same address, and are
 * certain to share a host. Different selectors that happen to match the same Node do not count.
 */
export function isSameSession(first: BgpPeerSpec, second: BgpPeerSpec): boolean {
  if (first.address !== second.address) return false;
  const [a, b] = [new Set(peerScope(first)), new Set(peerScope(second))];
  return a.size === 0 || b.size === 0 || !a.isDisjointFrom(b);
}

/** Whether a pool's `peers` include the peer. */
export function isAmong(peers: readonly string[], peer: BgpPeerSpec): boolean {
  if (peers.includes(specPeers)) return peer.owner === undefined;
  return peers.some((each) => each === peer.name || each === peer.address);
}

export interface AnnouncementDraft {
  readonly announce?: 'arp' | 'bgp' | 'route' | undefined;
  readonly ecmp?: boolean | undefined;
  readonly arp?: boolean | undefined;
  readonly peers?: readonly string[] | undefined;
  readonly communities?: readonly string[] | undefined;
  readonly localPreference?: number | undefined;
  readonly med?: number | undefined;
  readonly aggregationLength?: number | undefined;
  readonly aggregationLengthV6?: number | undefined;
}

/** The fields that differ from their defaults. */
export function announcementOf(draft: AnnouncementDraft): Announcement {
  const { announce = 'arp', ecmp, arp, peers = [], communities = [], localPreference, med } = draft;
  const { aggregationLength = 32, aggregationLengthV6 = 128 } = draft;
  return {
    ...(announce !== 'arp' && { announce }),
    ...(ecmp === true && { ecmp }),
    ...(arp === true && { arp }),
    ...(peers.length > 0 && { peers }),
    ...(communities.length > 0 && { communities }),
    ...(localPreference !== undefined && { localPreference }),
    ...(med !== undefined && { med }),
    ...(aggregationLength < 32 && { aggregationLength }),
    ...(aggregationLengthV6 < 128 && { aggregationLengthV6 }),
  };
}

export function withoutAnnouncement<T extends AnnouncementDraft>(
  subject: T,
): Omit<T, keyof AnnouncementDraft> {
  const { announce, ecmp, arp, peers, communities, localPreference, med, ...others } = subject;
  const { aggregationLength, aggregationLengthV6, ...rest } = others;
  return rest as Omit<T, keyof AnnouncementDraft>;
}
