/** Judges which members can forward Service traffic, from their reports and their Nodes. Pure. */
import type { NodeId } from '../../raft/types.ts';
import { rankSubject, UNROUTED } from '../route-rank.ts';
import {
  type Forwarding,
  type ForwardingFault,
  type ImpairedMember,
  noServices,
} from '../state/services.ts';
import { type ClusterState, clusterSupports } from '../state/state.ts';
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

/** Whether a member's health endpoint has worked, so that a silent one means a fault. */
export function hasSeenProxy({ services, kubernetes }: ClusterState): boolean {
  return kubernetes !== undefined && services?.forwarding?.proxySeenBy === kubernetes.id;
}

/** @param health undefined for a member that does not report it; unknown values count as good */
export function faultOf(
  health: string | undefined,
  expectsProxy: boolean,
  isNodeReady: boolean,
): ForwardingFault | null {
  if (health === 'starting' || (health === 'absent' && expectsProxy)) return 'proxy-not-synced';
  if (health === 'failing') return 'proxy-failing';
  return isNodeReady ? null : 'node-not-ready';
}

/** What the leader should record for the other members to see; null if that is recorded already. */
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
    // It does not come back merely because the better members fail too.
    const isAvoided = fault !== null && (before?.isAvoided === true || outranked.has(id));
    const hasLasted = stability === 'steady' || (before?.fault === fault && !before.isRecent);
    const isRecent =
      fault === 'proxy-failing' && !hasLasted && clusterSupports(state, 'recent-faults');
    impaired.push({ id, fault, unserved: [...unserved], isAvoided, ...(isRecent && { isRecent }) });
  }
  const lists = { standingBy: recorded.standingBy, ...recorded.egressFaults };
  const owned = (list: 'standingBy' | 'bypassed' | 'untranslated'): string[] =>
    [...hosts].flatMap(([id, { stability, vips }]) => {
      const reported = (stability === 'unconfirmed' ? lists : vips)?.[list];
      return reported?.filter((address) => services.assignments.get(address)?.owner === id) ?? [];
    });
  const standingBy = owned('standingBy');
  const egressFaults = { bypassed: owned('bypassed'), untranslated: owned('untranslated') };
  const hasEgressFault = egressFaults.bypassed.length + egressFaults.untranslated.length > 0;
  const unrouted = clusterSupports(state, 'unrouted-vips') ? unroutedVips(state, hosts) : [];
  const next = {
    proxySeenBy: seesProxy || hasSeenProxy(state) ? (state.kubernetes?.id ?? '') : '',
    impaired,
    ...(standingBy.length > 0 && clusterSupports(state, 'shared-pools') && { standingBy }),
    ...(hasEgressFault && clusterSupports(state, 'egress-faults') && { egressFaults }),
    ...(unattendedIds.length > 0 && { unattendedIds }),
    ...(unrouted.length > 0 && { unrouted }),
  };
  return JSON.stringify(next) === JSON.stringify(recorded) ? null : next;
}

/** The VIPs that only BGP announces, and whose holders all lack a session. */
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
