/**
 * Decides which members hold a Service VIP in ECMP mode, where the router divides the clients among
 * all members that announce a route. Such a member is a *next hop* of the VIP.
 *
 * The leader still assigns each VIP to one member, its *owner*. The assignment shows that the VIP
 * is served, and says which member keeps the VIP if the pool leaves ECMP mode. Suppose that n1, n2
 * and n3 are healthy, and n1 is the owner. n1 holds the VIP because of the assignment. n2 and n3
 * hold it because each finds, from the cluster state, that it is a next hop.
 */
import type { Index, NodeId } from '../../raft/types.ts';
import { isSentTo, restartsGracefully } from '../spec/graceful-restart.ts';
import { type Announcement, peersOf, usesEcmp } from '../spec/routing.ts';
import { isLeaving } from '../state/kubernetes.ts';
import { type Allocation, noServices } from '../state/services.ts';
import { recordedStates, treatment } from '../state/serving.ts';
import { type ClusterState, memberById } from '../state/state.ts';

/** Returns a test of whether a member is a next hop of a VIP. Being the owner plays no part. */
export function nextHopRule(state: ClusterState): (id: NodeId, vip: Allocation) => boolean {
  const pools = new Set(state.spec.pools?.filter(({ ecmp }) => ecmp).map(({ name }) => name));
  const statesOf = recordedStates(state);
  return (id, vip) => {
    const ecmp = pools.has(vip.pool) ? treatment(statesOf(id, vip), 'ecmp') : 'no';
    if (ecmp !== 'last') return ecmp === '-';
    return !state.members.some((other) => treatment(statesOf(other.id, vip), 'ecmp') === '-');
  };
}

/** The VIPs of which the member is a next hop, apart from those that are assigned to it. */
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
 * With BGP graceful restart, a router keeps a member's routes while that member's agent restarts.
 * Returns the pools to which this applies. There are none for a member that is drained or whose
 * Node is cordoned: the whole host is then probably going down, and its routes must go.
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

/**
 * Whether routers still send clients to this member although its agent is down, because they keep
 * its routes during a BGP graceful restart.
 */
export function hasKeptRoutes(id: NodeId, state: ClusterState): boolean {
  const { allocations, forwarding } = state.services ?? noServices;
  if (!forwarding?.unattendedIds?.includes(id)) return false;
  const [kept, isNextHop] = [poolsKeptInRestart(id, state), nextHopRule(state)];
  return [...allocations.values()].some((vip) => kept.has(vip.pool) && isNextHop(id, vip));
}

/**
 * Whether members report to the leader how many of their BGP sessions for this pool are down. If
 * each VIP has a single holder, the leader uses the reports to move a VIP to a member with more
 * working sessions. In ECMP mode, the reports show whether any member announces the VIP at all.
 * There are no reports for an ECMP pool that also uses ARP. In such a pool the owner answers ARP,
 * and must not lose the VIP merely because a BGP session is down.
 */
export function isRankedPool({ announce, ecmp, arp }: Announcement): boolean {
  return announce === 'bgp' && (!ecmp || !arp);
}

/**
 * Call when the spec changes. The new spec may end a pool's ECMP mode, and every next hop but the
 * owner must then stop holding the VIP. To enforce that, the change is recorded as if the leader
 * had taken a VIP from every member: no member gets another grant until it has applied the log
 * entry at `index`, which changed the spec (rule G4 in docs/design/grants.md).
 */
export function revokeEcmp(state: ClusterState, index: Index): ClusterState {
  const { spec, services = noServices, members } = state;
  if (!usesEcmp(spec)) return state;
  const revokedAt = new Map(members.map(({ id }) => [id, index]));
  return { ...state, services: { ...services, revokedAt } };
}
