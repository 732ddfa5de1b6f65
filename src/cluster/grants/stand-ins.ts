/**
 * An owner announces its routed VIP, even if its Node is excluded from load balancers or it is no
 * next hop otherwise. Each change of routes resets connections, so this *stand-in* gets a VIP only
 * as a last resort, and only until a regular member is back. For one term. Pure.
 */
import { SILENCE_GRACE_MS } from '../../base/silence.ts';
import type { Millis, NodeId, RouteRank } from '../../raft/types.ts';
import { bestRank, isNoWorse, rankSubject, UNROUTED } from '../route-rank.ts';
import { isSentTo, RESTART_MS } from '../spec/graceful-restart.ts';
import { peersOf } from '../spec/routing.ts';
import type { PoolSpec } from '../spec/spec.ts';
import { probeFailureOf } from '../state/probes.ts';
import { isNodeDead } from '../state/ready-nodes.ts';
import { type Allocation, isEligible, noServices } from '../state/services.ts';
import { type ClusterState, memberById } from '../state/state.ts';
import { isRankedPool, nextHopRule, poolsKeptInRestart } from './ecmp.ts';
import { allVips, type Host, responderFailed } from './host.ts';

/** After a silence, TCP's backoff delays the member's next report by up to as long again. */
export const RETURN_MS: Millis = 2 * SILENCE_GRACE_MS;
/** A detection time up to this has passed before the leader's probes find a node dead. */
const FAST_BFD_MS: Millis = 1_000;

type Hosts = ReadonlyMap<NodeId, Host>;

interface Absence {
  readonly until: Millis;
  /** For an agent that has stopped, the pools whose routes stay. Null if it is silent. */
  readonly keptPools: ReadonlySet<string> | null;
}

export class StandIns {
  #absences: ReadonlyMap<NodeId, Absence> | null = null;
  /** The absences that have not run out. */
  #awaited: readonly (readonly [NodeId, Absence])[] = [];

  /** Whether a wait has ended since the last call of {@link restrict}. */
  isDue(now: Millis): boolean {
    return this.#awaited.some(([, { until }]) => now >= until);
  }

  /** The members that are in a graceful restart. */
  restartingIds(): readonly NodeId[] {
    return this.#awaited.filter(([, { keptPools }]) => keptPools?.size).map(([id]) => id);
  }

  /** The hosts for a placement, in which stand-ins refuse the VIPs that do not need them. */
  restrict(state: ClusterState, hosts: Hosts, now: Millis): Hosts {
    const routed = state.spec.pools?.filter(({ announce }) => announce !== undefined) ?? [];
    this.#awaited = [];
    if (routed.length === 0) return hosts;
    this.#noteAbsences(state, hosts, now);
    const pools = new Map(routed.map((pool) => [pool.name, pool]));
    const { services = noServices } = state;
    const { allocations, assignments, excludedIds } = services;
    const isNextHop = nextHopRule(state);
    const live = [...hosts];
    const isSpare = (id: NodeId, host: Host, vip: Allocation): boolean => {
      const pool = pools.get(vip.pool);
      if (pool === undefined || !isEligible(id, vip)) return false;
      const announces = (it: Host): boolean =>
        isRankedPool(state, pool)
          ? rankOf(it, vip).asSuccessor < UNROUTED
          : it.stability === 'steady';
      if (!pool.ecmp) {
        const isSuccessor = (it: readonly [NodeId, Host]): boolean =>
          announces(it[1]) && relieves(state, it, host, vip);
        return excludedIds.includes(id) && live.some(isSuccessor);
      }
      if (isNextHop(id, vip)) return false;
      const regular = live.filter(
        ([other, it]) =>
          accepts(it, vip) && isNextHop(other, vip) && !probeFailureOf(services, other, vip),
      );
      const owner = assignments.get(vip.address)?.owner ?? '';
      // A stand-in's route may be the only one, so it stays or is replaced until there is another.
      if (owner === id || (excludedIds.includes(owner) && !hosts.has(owner)))
        return regular.some(([, it]) => announces(it));
      // A leader that is cut off also finds all nodes dead, but then BFD ends its own sessions.
      const hasLostRoute = (other: NodeId): boolean =>
        isRankedPool(state, pool) && announces(host) && hasFastBfd(state, other, pool);
      const isAwaited = ([other, absence]: readonly [NodeId, Absence]): boolean => {
        const isGone =
          isNodeDead(state, other) && (absence.keptPools !== null || hasLostRoute(other));
        return !isGone && keepsServing(absence, pool) && isNextHop(other, vip);
      };
      return regular.length > 0 || this.#awaited.some(isAwaited);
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
      const isStopping = host?.refuses.has(allVips) && !host.refuses.has(responderFailed);
      if (host !== undefined && host.stability !== 'unconfirmed' && !isStopping) continue;
      const known = this.#absences?.get(id);
      const beginsRestart = (isStopping || inherited.includes(id)) && !known?.keptPools;
      const absence = beginsRestart
        ? { until: now + RESTART_MS, keptPools: keptPoolsOf(state, id, host) }
        : (known ?? { until: now + RETURN_MS, keptPools: null });
      absences.set(id, absence);
    }
    this.#absences = absences;
    this.#awaited = [...absences].filter(([, { until }]) => now < until);
  }
}

/** @param host has the member's last report, unless it stopped in an earlier term */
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

/** Only a running agent answers ARP, so a pool with `arp` cannot wait for a restart. */
function keepsServing({ keptPools }: Absence, { name, onQuorumLoss, arp }: PoolSpec): boolean {
  return keptPools === null ? onQuorumLoss === 'keep' : keptPools.has(name) && !arp;
}

function accepts({ stability, refuses }: Host, { pool, address }: Allocation): boolean {
  return stability !== 'unconfirmed' && ![allVips, pool, address].some((it) => refuses.has(it));
}

function rankOf(
  { routeRanks }: Host,
  { pool, address }: Pick<Allocation, 'pool' | 'address'>,
): RouteRank {
  return routeRanks?.get(rankSubject(pool, address)) ?? bestRank;
}

/** Whether a member can take a VIP with one holder from a stand-in, and would keep it. */
function relieves(
  { services = noServices }: ClusterState,
  [id, host]: readonly [NodeId, Host],
  standIn: Host,
  vip: Allocation,
): boolean {
  if (!services.nodeIds.includes(id) || services.excludedIds.includes(id)) return false;
  if (host.isCordoned || host.fault !== null || host.unserved.has(vip.address)) return false;
  if (!accepts(host, vip) || !isEligible(id, vip) || probeFailureOf(services, id, vip))
    return false;
  return isNoWorse(rankOf(host, vip), rankOf(standIn, vip));
}
