/**
 * Judges, on the leader, which members can forward Service traffic to the pods. Pure.
 *
 * A host can hold a VIP and still serve no client. After a reboot, for example, n1's agent runs
 * before n1's *service proxy*, usually kube-proxy, has written its rules. n1 reports that to the
 * leader, which finds the *fault* `proxy-not-synced` and gives n1 no VIP for now. The leader also
 * records its findings in the Raft log, because every member needs them for `status` and ECMP.
 */
import type { NodeId } from '../../raft/types.ts';
import { rankSubject, UNROUTED } from '../route-rank.ts';
import {
  type Forwarding,
  type ForwardingFault,
  type ImpairedMember,
  noServices,
} from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';
import { nextHopRule } from './ecmp.ts';
import type { Host } from './host.ts';
import { outrankedIds } from './placement.ts';

/**
 * What an agent has seen of its node's service proxy, such as kube-proxy:
 *
 * - `pending`: the first probe is under way.
 * - `absent`: the health endpoint has never answered.
 * - `starting`: it answers, but the proxy has not synchronized its rules.
 * - `ready`: the proxy is healthy and has synchronized.
 * - `failing`: it was ready. Its rules are still in the kernel, but no longer updated.
 */
export type ProxyHealth = 'pending' | 'absent' | 'starting' | 'ready' | 'failing';

/**
 * Whether the service proxy's health endpoint has ever answered on any member, since Holdfast was
 * last connected to Kubernetes. Some proxies have no such endpoint, so a silent endpoint is a fault
 * only in a cluster where one has answered.
 */
export function hasSeenProxy({ services, kubernetes }: ClusterState): boolean {
  return kubernetes !== undefined && services?.forwarding?.proxySeenBy === kubernetes.id;
}

/**
 * The fault of one member, or null.
 *
 * @param health a {@link ProxyHealth}. A newer member may report a value that this version does not
 *   know, which counts as healthy.
 * @param expectsProxy whether a health endpoint that has never answered is a fault
 */
export function faultOf(
  health: string | undefined,
  expectsProxy: boolean,
  isNodeReady: boolean,
): ForwardingFault | null {
  if (health === 'starting' || (health === 'absent' && expectsProxy)) return 'proxy-not-synced';
  if (health === 'failing') return 'proxy-failing';
  return isNodeReady ? null : 'node-not-ready';
}

/**
 * The findings that the leader should record in the Raft log; null if the log has them already.
 *
 * @param seesProxy whether the health endpoint of any member's service proxy answers now
 * @param unattendedIds the members whose kernel may serve VIPs while their agent is down
 */
export function nextForwarding(
  state: ClusterState,
  hosts: ReadonlyMap<NodeId, Host>,
  seesProxy: boolean,
  unattendedIds: readonly NodeId[],
): Forwarding | null {
  const services = state.services ?? noServices;
  const recorded = services.forwarding ?? { proxySeenBy: '', impaired: [] };
  const outranked = outrankedIds(services, hosts);
  const impaired: ImpairedMember[] = [];
  for (const [id, { fault, unserved, stability }] of hosts) {
    if (fault === null && unserved.size === 0) continue;
    if (services.nodeIds.length > 0 && !services.nodeIds.includes(id)) continue;
    const before = recorded.impaired.find((it) => it.id === id);
    // An *avoided* member stops announcing ECMP VIPs. A faulty member becomes avoided once a
    // healthier member can take over, and stays avoided until its own fault ends. Otherwise it
    // would announce those VIPs again as soon as the healthier members failed too.
    const isAvoided = fault !== null && (before?.isAvoided === true || outranked.has(id));
    const hasLasted = stability === 'steady' || (before?.fault === fault && !before.isRecent);
    const isRecent = fault === 'proxy-failing' && !hasLasted;
    impaired.push({ id, fault, unserved: [...unserved], isAvoided, ...(isRecent && { isRecent }) });
  }
  const lists = { standingBy: recorded.standingBy, ...recorded.egressFaults };
  // Members report lists of VIPs, such as `standingBy`. This merges all members' lists of one name,
  // and keeps an address only if it is assigned to the member that reported it. For a member that
  // has not reported to this leader yet, the list in the Raft log is used instead.
  const owned = (list: 'standingBy' | 'bypassed' | 'untranslated'): string[] =>
    [...hosts].flatMap(([id, { stability, vips }]) => {
      const reported = (stability === 'unconfirmed' ? lists : vips)?.[list];
      return reported?.filter((address) => services.assignments.get(address)?.owner === id) ?? [];
    });
  const standingBy = owned('standingBy');
  const egressFaults = { bypassed: owned('bypassed'), untranslated: owned('untranslated') };
  const hasEgressFault = egressFaults.bypassed.length + egressFaults.untranslated.length > 0;
  const unrouted = unroutedVips(state, hosts);
  const next = {
    proxySeenBy: seesProxy || hasSeenProxy(state) ? (state.kubernetes?.id ?? '') : '',
    impaired,
    ...(standingBy.length > 0 && { standingBy }),
    ...(hasEgressFault && { egressFaults }),
    ...(unattendedIds.length > 0 && { unattendedIds }),
    ...(unrouted.length > 0 && { unrouted }),
  };
  return JSON.stringify(next) === JSON.stringify(recorded) ? null : next;
}

/**
 * The VIPs that no client can reach, because only BGP announces them and none of their holders has
 * a BGP session.
 */
function unroutedVips(state: ClusterState, hosts: ReadonlyMap<NodeId, Host>): readonly string[] {
  const { spec, services = noServices } = state;
  const pools = spec.pools?.filter(({ announce, arp }) => announce === 'bgp' && !arp) ?? [];
  if (pools.length === 0) return [];
  const names = new Set(pools.map(({ name }) => name));
  const recorded = new Set(services.forwarding?.unrouted);
  const isNextHop = nextHopRule(state);
  return [...services.allocations].flatMap(([address, vip]) => {
    const owner = hosts.get(services.assignments.get(address)?.owner ?? '');
    const isRouted = ({ stability, routeRanks }: Host): boolean => {
      if (stability === 'unconfirmed') return !recorded.has(address);
      const rank = routeRanks?.get(rankSubject(vip.pool, address));
      return rank === undefined || rank.isOnLink === true || rank.asHolder < UNROUTED;
    };
    if (!names.has(vip.pool) || owner === undefined || isRouted(owner)) return [];
    return [...hosts].some(([id, host]) => isNextHop(id, vip) && isRouted(host)) ? [] : address;
  });
}
