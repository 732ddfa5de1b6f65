/**
 * Keeps routed VIPs away from members that should not attract their traffic. Pure.
 *
 * The leader assigns each VIP to an *owner*, and an owner always announces the VIP's route, even if
 * its Node is excluded from load balancers. In ECMP mode, the other *regular* members announce the
 * route too: those that are not excluded and can forward (ecmp.ts). An owner that is not regular is
 * a *stand-in*.
 *
 * Suppose that the worker n2 is the only regular member, and that the control-plane Node n1 is
 * excluded. When n2's agent restarts, the router may keep n2's route. If n1 stood in at once, the
 * router would move connections to n1 and later back, which resets them. So n1 gets the VIP only
 * when n2's route has stopped working or n2 stays away, and n1 loses the VIP as soon as a regular
 * member announces it.
 */
import type { Millis, NodeId, RouteRank } from '../../raft/types.ts';
import { bestRank, isNoWorse, rankSubject, UNROUTED } from '../route-rank.ts';
import { isSentTo, RESTART_MS } from '../spec/graceful-restart.ts';
import { peersOf } from '../spec/routing.ts';
import type { PoolSpec } from '../spec/spec.ts';
import { isNodeDead } from '../state/ready-nodes.ts';
import { type Allocation, noServices } from '../state/services.ts';
import { agentStateOf, statesFrom, treatment } from '../state/serving.ts';
import { type ClusterState, memberById } from '../state/state.ts';
import { gracefulPoolsOf, isRankedPool, nextHopRule, poolsKeptInRestart } from './ecmp.ts';
import type { Host } from './host.ts';

/**
 * How long the leader waits for a silent member before a stand-in takes over. A short pause then
 * changes no route, even if TCP's backoff delays the member's next report.
 */
export const RETURN_MS: Millis = 5_000;
/**
 * BFD is the protocol by which a router quickly detects a dead BGP peer. It counts as fast if it
 * does so within this time. The router has then already dropped a dead node's route by the time the
 * leader's own probes find that node dead.
 */
const FAST_BFD_MS: Millis = 1_000;

type Hosts = ReadonlyMap<NodeId, Host>;

/** A member whose agent is stopping, silent, or has not reported to this leader yet. */
interface Absence {
  /** When the leader stops waiting for the member. */
  readonly until: Millis;
  /**
   * If the agent has announced its stop: the pools whose routes the routers keep meanwhile, by BGP
   * graceful restart. Null if the member has just fallen silent.
   */
  readonly keptPools: ReadonlySet<string> | null;
}

/** The leader creates one instance for each term. */
export class StandIns {
  /**
   * The absent members, by ID. Each call of {@link restrict} rebuilds the map if the spec has a
   * routed pool. Null until the first such call.
   */
  #absences: ReadonlyMap<NodeId, Absence> | null = null;
  /** The absent members that the leader was still waiting for at the last {@link restrict}. */
  #awaited: readonly (readonly [NodeId, Absence])[] = [];

  /** Whether the wait for an absent member has ended since the last call of {@link restrict}. */
  isDue(now: Millis): boolean {
    return this.#awaited.some(([, { until }]) => now >= until);
  }

  /** The members whose agent is restarting while routers keep their routes. */
  restartingIds(): readonly NodeId[] {
    return this.#awaited.filter(([, { keptPools }]) => keptPools?.size).map(([id]) => id);
  }

  /**
   * Returns the live members for placement to choose from. In the result, a possible stand-in
   * refuses each VIP that does not need a stand-in, so placement will not put or leave the VIP
   * there.
   *
   * @param refusingIds the members whose host is up, but has no agent
   */
  restrict(state: ClusterState, hosts: Hosts, now: Millis, refusingIds: readonly NodeId[]): Hosts {
    const routed = state.spec.pools?.filter(({ announce }) => announce !== undefined) ?? [];
    this.#awaited = [];
    if (routed.length === 0) return hosts;
    this.#noteAbsences(state, hosts, now);
    const pools = new Map(routed.map((pool) => [pool.name, pool]));
    const { services = noServices } = state;
    const { allocations, assignments } = services;
    const isNextHop = nextHopRule(state);
    const statesOf = statesFrom(services, hosts);
    const live = [...hosts];
    // Whether this member would be a stand-in for the VIP, and is not needed as one.
    const isSpare = (id: NodeId, host: Host, vip: Allocation): boolean => {
      const pool = pools.get(vip.pool);
      if (pool === undefined || treatment(statesOf(id, vip), 'keeps') === 'no') return false;
      const standsIn = (member: NodeId): boolean =>
        treatment(statesOf(member, vip), 'routes') === 'last';
      const announces = (it: Host): boolean =>
        isRankedPool(pool) ? rankOf(it, vip).asSuccessor < UNROUTED : it.stability === 'steady';
      if (!pool.ecmp) {
        // A successor needs BGP sessions as good as the stand-in's. Otherwise placement would move
        // the VIP straight back.
        const isSuccessor = ([other, it]: readonly [NodeId, Host]): boolean =>
          treatment(statesOf(other, vip), 'relieves') === '-' &&
          announces(it) &&
          isNoWorse(rankOf(it, vip), rankOf(host, vip));
        return standsIn(id) && live.some(isSuccessor);
      }
      if (isNextHop(id, vip)) return false;
      const isRegular = (other: NodeId): boolean =>
        isNextHop(other, vip) && treatment(statesOf(other, vip), 'relieves') !== 'no';
      const owner = assignments.get(vip.address)?.owner ?? '';
      // The VIP already has a stand-in: this member, or one that has just failed. A stand-in's
      // route may be the only one, so the VIP needs a stand-in until a regular member really
      // announces it.
      if (owner === id || (standsIn(owner) && !hosts.has(owner)))
        return live.some(([other, it]) => isRegular(other) && announces(it));
      // Suppose that the leader finds the member `other` dead. The router must have dropped that
      // member's route by then if the member's sessions use fast BFD. But a leader that is itself
      // cut off from the network also finds all nodes dead. In that case BFD ends the leader's
      // sessions too, so the route counts as lost only if the possible stand-in, `host`, still has
      // a session.
      const hasLostRoute = (other: NodeId): boolean =>
        isRankedPool(pool) && announces(host) && hasFastBfd(state, other, pool);
      const isAwaited = ([other, absence]: readonly [NodeId, Absence]): boolean => {
        const isGone =
          isNodeDead(state, other) && (absence.keptPools !== null || hasLostRoute(other));
        // The routes of a killed agent end with it, unless the routers wait for its restart.
        const hasEnded =
          refusingIds.includes(other) && !gracefulPoolsOf(other, state).has(pool.name);
        return !isGone && !hasEnded && keepsServing(absence, pool) && isNextHop(other, vip);
      };
      return live.some(([other]) => isRegular(other)) || this.#awaited.some(isAwaited);
    };
    return new Map(
      live.map(([id, host]) => {
        const refuses = new Set(host.refuses);
        for (const vip of allocations.values())
          if (isSpare(id, host, vip)) refuses.add(vip.address);
        return [id, { ...host, refuses }];
      }),
    );
  }

  #noteAbsences(state: ClusterState, hosts: Hosts, now: Millis): void {
    const inherited = this.#absences ? [] : (state.services?.forwarding?.unattendedIds ?? []);
    const absences = new Map<NodeId, Absence>();
    for (const { id } of state.members) {
      const host = hosts.get(id);
      const agent = agentStateOf(host);
      if (agent === 'serves' || agent === 'responder-failed') continue;
      const known = this.#absences?.get(id);
      const beginsRestart = (agent === 'stopping' || inherited.includes(id)) && !known?.keptPools;
      const absence = beginsRestart
        ? { until: now + RESTART_MS, keptPools: keptPoolsOf(state, id, host) }
        : (known ?? { until: now + RETURN_MS, keptPools: null });
      absences.set(id, absence);
    }
    this.#absences = absences;
    this.#awaited = [...absences].filter(([, { until }]) => now < until);
  }
}

/**
 * The pools whose routes stay in the routers while this member's agent restarts. A router can keep
 * only the routes of a session that was up.
 *
 * @param host the member's last report; absent if the member stopped under an earlier leader
 */
function keptPoolsOf(state: ClusterState, id: NodeId, host?: Host): ReadonlySet<string> {
  const kept = poolsKeptInRestart(id, state);
  const isRouted = ({ name: pool, addresses }: PoolSpec): boolean =>
    !host || addresses.some((address) => rankOf(host, { pool, address }).asHolder < UNROUTED);
  return kept.intersection(new Set(state.spec.pools?.filter(isRouted).map(({ name }) => name)));
}

function hasFastBfd(state: ClusterState, id: NodeId, pool: PoolSpec): boolean {
  return peersOf(state.spec, memberById(state, id)?.name ?? '', state.kubernetes?.peerHosts)
    .filter((peer) => isSentTo(peer, pool))
    .every(({ bfd }) => bfd !== undefined && bfd.intervalMs * bfd.multiplier <= FAST_BFD_MS);
}

/**
 * Whether an absent member probably still serves the pool's clients. A silent member does so only
 * in a `keep` pool. A restarting member does so if the routers keep its routes, unless the pool
 * also uses ARP, which a stopped agent does not answer.
 */
function keepsServing({ keptPools }: Absence, { name, onQuorumLoss, arp }: PoolSpec): boolean {
  return keptPools === null ? onQuorumLoss === 'keep' : keptPools.has(name) && !arp;
}

function rankOf(
  { routeRanks }: Host,
  { pool, address }: Pick<Allocation, 'pool' | 'address'>,
): RouteRank {
  return routeRanks?.get(rankSubject(pool, address)) ?? bestRank;
}
