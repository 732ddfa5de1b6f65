/**
 * Finds the kernel settings of this host that make clients fail right now. `doctor` checks the same
 * settings before any VIP depends on them. This code runs periodically, so it reads a setting only
 * while a VIP does depend on it.
 */

import { ipFamily } from '../../base/ip.ts';
import { abridged } from '../../base/words.ts';
import type { PoolSpec } from '../spec/spec.ts';
import { type Allocation, isEligible, noServices } from '../state/services.ts';
import type { ReversePathProblem, ServicesStatus } from '../status/document.ts';
import { assignOnlyPools } from '../status/service-holders.ts';
import { problemText } from '../status/services.ts';
import type { ClusterView } from '../view.ts';
import type { Detection } from './finding.ts';

/**
 * The values of the sysctl arp_ignore with which an interface answers no ARP request for the
 * addresses of other interfaces.
 */
const STRICT_ARP_IGNORE: readonly number[] = [1, 2, 8];
const STRICT_ARP_ANNOUNCE = 2;
/**
 * The conntrack table counts as full at this fraction of its limit. The kernel evicts entries to
 * make room, so even a full table rarely reaches the exact limit.
 */
const CONNTRACK_FULL_RATIO = 0.99;
const MAX_NAMED_VIPS = 10;
const MAX_PROBLEMS = 3;

export interface HostSettings {
  readonly holdsControlPlaneVip: () => boolean;
  readonly heldServiceVips: () => readonly string[];
  /**
   * The interface on which clients send ARP requests for a Service VIP; null if the VIP is routed
   * or has no interface.
   */
  readonly linkOf: (vip: Allocation) => string | null;
  readonly serviceProblems: () => ServicesStatus['problems'];
  readonly hasKubeIpvsDevice: () => boolean;
  /** The addresses on that device if kube-proxy is known to have left IPVS mode, or else null. */
  readonly leftoverIpvsAddresses: () => readonly string[] | null;
  /** The IPv4 setting that is in effect on a link. */
  readonly sysctl: (link: string, name: 'arp_ignore' | 'arp_announce') => number;
  readonly conntrack: () => { readonly count: number; readonly max: number } | null;
  readonly reversePath: () => readonly ReversePathProblem[];
  /** Why this host cannot forward outside clients to the pods of other nodes, or null. */
  readonly podBridge: () => string | null;
  /** The control-plane VIPs and the pools that lie in the subnet of a tunnel. */
  readonly tunnels: () => readonly InTunnel[];
}

/** `isWide` is set if the tunnel's subnet may only overlap the addresses of another network. */
type InTunnel = { readonly message: string; readonly isWide: boolean } & (
  | { readonly address: string }
  | { readonly pool: PoolSpec }
);

type View = Pick<ClusterView, 'state' | 'selfId'>;

export const lacksStrictArp = 'kube-proxy is in IPVS mode without strictARP';
export const leftoverIpvsDevice = {
  cause: 'kube-proxy has left IPVS mode, but its device kube-ipvs0 remains',
  remedy: 'run `ip link delete kube-ipvs0` on that node, or reboot it',
} as const;

/** @param cause see {@link HostSettings.podBridge} */
export function bridgeText(cause: string): string {
  return `${cause}, so outside clients cannot reach other nodes' pods through this host`;
}

export function isStrictArp(ignore: number, announce: number): boolean {
  return STRICT_ARP_IGNORE.includes(ignore) && announce === STRICT_ARP_ANNOUNCE;
}

export function hostSettingFaults(view: View, host: HostSettings): Detection[] {
  const { allocations } = view.state.services ?? noServices;
  const served = host.heldServiceVips().flatMap((address) => allocations.get(address) ?? []);
  return [
    ...kubeProxyArp(view, host),
    ...(served.length > 0 || host.holdsControlPlaneVip() ? fullConntrack(host) : []),
    ...reversePath(served, host),
    ...bridge(view, served, host),
    ...missedVips(view, host),
    ...inTunnels(view, host),
  ];
}

/**
 * A VIP in a tunnel's subnet that has been placed on Ethernet serves none of the tunnel's clients.
 * It is only advice if the VIP's clients may come through a router instead, or if a pool is unused.
 */
function inTunnels({ state }: View, host: HostSettings): Detection[] {
  const { allocations } = state.services ?? noServices;
  const servesTunnel = (pool: PoolSpec): boolean =>
    pool.gateway === undefined && [...allocations.values()].some((it) => it.pool === pool.name);
  return host
    .tunnels()
    .slice(0, MAX_PROBLEMS)
    .map((it) => {
      const subject = 'pool' in it ? it.pool.name : it.address;
      const { message, isWide } = it;
      const isFault = !isWide && (!('pool' in it) || servesTunnel(it.pool));
      return { code: 'vip-in-tunnel', subject, message, severity: isFault ? 'degraded' : 'advice' };
    });
}

function affected(vips: readonly Allocation[]): string {
  const addresses = vips.map(({ address }) => address).sort();
  return `this affects Service VIP ${abridged(addresses, MAX_NAMED_VIPS)}`;
}

const isV4 = ({ address }: { readonly address: string }): boolean => ipFamily(address) === 4;

/**
 * Finds the VIPs that this node wrongly answers ARP for. In IPVS mode, kube-proxy adds every
 * Service VIP to the device kube-ipvs0, and without strictARP the kernel answers for them on other
 * interfaces too. IPv6 is not affected, because NDP answers only for an interface's own addresses.
 *
 * After a change to iptables mode, the device stays with the addresses that it had, and kube-proxy
 * ignores strictARP.
 */
function kubeProxyArp({ state }: View, host: HostSettings): Detection[] {
  const { allocations } = state.services ?? noServices;
  if (allocations.size === 0 || !host.hasKubeIpvsDevice()) return [];
  const isStrict = (link: string): boolean =>
    isStrictArp(host.sysctl(link, 'arp_ignore'), host.sysctl(link, 'arp_announce'));
  // The settings of `all` apply to every interface, and they are the ones that strictARP changes.
  if (isStrict('all')) return [];
  const leftovers = host.leftoverIpvsAddresses();
  const onDevice = new Set(leftovers ?? allocations.keys());
  const answered = [...allocations.values()].filter((it) => isV4(it) && onDevice.has(it.address));
  const byLink = Map.groupBy(answered, host.linkOf);
  const vips = [...byLink].flatMap(([link, some]) => (link === null || isStrict(link) ? [] : some));
  if (vips.length === 0) return [];
  const code = 'kube-proxy-strict-arp';
  const effect = `so this node answers ARP for VIPs that it does not hold; ${affected(vips)}`;
  if (leftovers === null) return [{ code, message: `${lacksStrictArp}, ${effect}` }];
  const { cause, remedy } = leftoverIpvsDevice;
  return [{ code, message: `${cause}, ${effect}`, remedy }];
}

function fullConntrack(host: HostSettings): Detection[] {
  const { count = 0, max = 0 } = host.conntrack() ?? {};
  if (max === 0 || count < max * CONNTRACK_FULL_RATIO) return [];
  const message = `the conntrack table is full at ${max} entries, so new connections are dropped`;
  return [{ code: 'conntrack-full', message }];
}

function reversePath(served: readonly Allocation[], host: HostSettings): Detection[] {
  if (!served.some(isV4)) return [];
  return host.reversePath().flatMap(({ pool, interface: link, message, hint }) => {
    const vips = served.filter((vip) => vip.pool === pool && isV4(vip));
    if (vips.length === 0) return [];
    const about = { code: 'service-rp-filter', subject: `${link} of ${pool}` } as const;
    return { ...about, message: `${message}; ${affected(vips)}`, remedy: hint };
  });
}

/**
 * Reports the `Cluster` Services that this host holds while a bridge on this host keeps it from
 * forwarding clients to other nodes' pods. A Service is not affected if all of its pods run on this
 * host.
 *
 * The replicated state does not say where the pods run, so `hasAllPods` infers it from a test in
 * which the members send each other SYNs for the VIP. A member is recorded as failing that test
 * only if some other member has answered every SYN. So if all other Nodes are recorded as failing,
 * this host has answered every SYN. With such a bridge, that is possible only if all the pods run
 * here.
 */
function bridge(
  { state, selfId }: View,
  served: readonly Allocation[],
  host: HostSettings,
): Detection[] {
  const { probes, nodeIds = [] } = state.services ?? noServices;
  const hasAllPods = (vip: Allocation): boolean => {
    const failing = (probes?.failures ?? [])
      .filter(({ kind, addresses }) => kind === 'syn' && addresses.includes(vip.address))
      .map(({ id }) => id);
    const others = nodeIds.filter((id) => id !== selfId && isEligible(id, vip));
    return (
      others.length > 0 && !failing.includes(selfId) && others.every((id) => failing.includes(id))
    );
  };
  const vips = served.filter((vip) => vip.localMembers === null && !hasAllPods(vip));
  const cause = vips.length === 0 ? null : host.podBridge();
  if (cause === null) return [];
  return [{ code: 'service-bridge', message: `${bridgeText(cause)}; ${affected(vips)}` }];
}

/**
 * This host may have several reasons why it cannot hold certain Service VIPs. This picks the
 * reasons that the other members should show too: those that concern a VIP which now has no holder,
 * and those that keep this host from holding any VIP (the subject `*`).
 */
function missedVips({ state, selfId }: View, host: HostSettings): Detection[] {
  const problems = host.serviceProblems();
  if (problems.length === 0) return [];
  const { allocations, assignments } = state.services ?? noServices;
  const unheld = [...allocations.values()].filter(
    (vip) => !vip.isIdle && !assignments.has(vip.address) && isEligible(selfId, vip),
  );
  const subjects = new Set(['*', ...unheld.flatMap(({ address, pool }) => [address, pool])]);
  const assigning = assignOnlyPools(state.spec);
  return problems
    .filter(({ subject }) => subjects.has(subject) && !assigning.has(subject))
    .slice(0, MAX_PROBLEMS)
    .map((problem) => ({
      code: 'cannot-hold-services',
      subject: problem.subject,
      message: problemText(problem),
      isShared: true,
    }));
}
