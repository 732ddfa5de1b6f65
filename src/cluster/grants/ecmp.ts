/**
 * Service VIPs in ECMP mode. The leader still assigns each one to a member, which shows that it is
 * served and keeps it if the pool leaves ECMP mode. Every other ready member holds it as well.
 */
import type { Index, NodeId } from '../../raft/types.ts';
import { isSentTo, restartsGracefully } from '../spec/graceful-restart.ts';
import { type Announcement, peersOf, usesEcmp } from '../spec/routing.ts';
import { isLeaving } from '../state/kubernetes.ts';
import { probeFailureOf } from '../state/probes.ts';
import { type Allocation, isEligible, noServices } from '../state/services.ts';
import { type ClusterState, clusterSupports, memberById } from '../state/state.ts';

/** Decides whether a member holds a VIP in ECMP mode, regardless of the VIP's owner. */
export function nextHopRule(state: ClusterState): (id: NodeId, vip: Allocation) => boolean {
  const { spec, members, services = noServices } = state;
  const pools = new Set(spec.pools?.filter(({ ecmp }) => ecmp).map(({ name }) => name));
  const { excludedIds, nodeIds, forwarding } = services;
  const impaired = new Map(forwarding?.impaired.map((it) => [it.id, it]));
  const ready = members
    .filter(({ joinsAs, draining }) => joinsAs !== 'witness' && !draining)
    .map(({ id }) => id)
    .filter((id) => (nodeIds.length === 0 || nodeIds.includes(id)) && !impaired.get(id)?.isAvoided);
  const included = ready.filter((id) => !excludedIds.includes(id));
  const forwards = (id: NodeId, vip: Allocation): boolean =>
    isEligible(id, vip) &&
    !impaired.get(id)?.unserved.includes(vip.address) &&
    probeFailureOf(services, id, vip)?.kind !== 'syn';
  return (id, vip) => {
    if (!pools.has(vip.pool) || !ready.includes(id) || !forwards(id, vip)) return false;
    return !excludedIds.includes(id) || !included.some((other) => forwards(other, vip));
  };
}

/** The VIPs that a member holds under its grant without being their owner. */
export function ecmpVipsOf(id: NodeId, state: ClusterState): readonly Allocation[] {
  const { spec, services } = state;
  if (services === undefined || !usesEcmp(spec)) return [];
  const isNextHop = nextHopRule(state);
  return [...services.allocations.values()].filter((vip) => {
    const assignment = services.assignments.get(vip.address);
    const isOwner = assignment?.owner === id && !assignment.revoked;
    return !isOwner && isNextHop(id, vip);
  });
}

/**
 * The pools whose routes a member leaves in a router when its agent stops. On a cordoned Node, the
 * whole host is probably stopping.
 */
export function poolsKeptInRestart(id: NodeId, state: ClusterState): ReadonlySet<string> {
  const isWithdrawing = memberById(state, id)?.draining || isLeaving(state.kubernetes, id);
  return isWithdrawing ? new Set() : gracefulPoolsOf(id, state);
}

/** The pools that the member announces to at least one peer with graceful restart. */
export function gracefulPoolsOf(id: NodeId, state: ClusterState): ReadonlySet<string> {
  const { spec, kubernetes } = state;
  const member = memberById(state, id);
  if (member === undefined) return new Set();
  const peers = peersOf(spec, member.name, kubernetes?.peerHosts).filter((peer) =>
    restartsGracefully(peer, spec),
  );
  const pools = spec.pools?.filter((pool) => peers.some((peer) => isSentTo(peer, pool)));
  return new Set(pools?.map(({ name }) => name));
}

/** Whether the member is in a graceful restart, in which routers still send it clients. */
export function hasKeptRoutes(id: NodeId, state: ClusterState): boolean {
  const { allocations, forwarding } = state.services ?? noServices;
  if (!forwarding?.unattendedIds?.includes(id)) return false;
  const [kept, isNextHop] = [poolsKeptInRestart(id, state), nextHopRule(state)];
  return [...allocations.values()].some((vip) => kept.has(vip.pool) && isNextHop(id, vip));
}

/**
 * Whether members report their BGP sessions for a pool. In ECMP mode, these ranks show whether any
 * member announces. They must not move an ARP owner.
 */
export function isRankedPool(state: ClusterState, { announce, ecmp, arp }: Announcement): boolean {
  return announce === 'bgp' && (!ecmp || (!arp && clusterSupports(state, 'unrouted-vips')));
}

/** A new spec may end ECMP mode, so members get no grant until they have applied it (rule G4). */
export function revokeEcmp(state: ClusterState, index: Index): ClusterState {
  const { spec, services = noServices, members } = state;
  if (!usesEcmp(spec)) return state;
  const revokedAt = new Map(members.map(({ id }) => [id, index]));
  return { ...state, services: { ...services, revokedAt } };
}
