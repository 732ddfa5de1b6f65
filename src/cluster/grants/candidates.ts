import type { Index, NodeId, RouteRank } from '../../raft/types.ts';
import { bestRank, outranks, rankSubject, UNROUTED } from '../route-rank.ts';
import { MAX_FORMER_OWNERS } from '../state/former-owners.ts';
import { probeFailureOf } from '../state/probes.ts';
import { type Allocation, isEligible, type ServiceState } from '../state/services.ts';
import { allVips, type Host } from './host.ts';
import { type Candidate, isBetter } from './placement-order.ts';

/** Lower is better. A `doubtful` host still has its forwarding rules, but they may be outdated. */
export const Rank = { forwards: 0, doubtful: 1, drops: 2 } as const;

/** Whether a planned move away from this holder interrupts none of the VIP's traffic. */
export function isSeamless({ isMovable }: Allocation, holder: Host | undefined): boolean {
  return isMovable === true && holder?.usesConntrack === true;
}

export function scoreOf(id: NodeId, { nodeScores }: Vip): number {
  return nodeScores?.find((it) => it.id === id)?.score ?? 0;
}

export function ownerOf({ assignments }: ServiceState, { address }: Allocation): NodeId | null {
  const current = assignments.get(address);
  return current?.revoked === false ? current.owner : null;
}

type Vip = Pick<
  Allocation,
  'address' | 'pool' | 'localMembers' | 'selectedMembers' | 'nodeScores' | 'isIdle' | 'egress'
>;

/** The live Kubernetes nodes, compared by the placement order. */
export class Candidates {
  readonly #hosts: ReadonlyMap<NodeId, Host>;
  readonly #findings: Pick<ServiceState, 'probes'>;
  readonly #loads = new Map<NodeId, number>();
  readonly #excluded: ReadonlySet<NodeId>;
  /** By address, the VIP that follows it, and its own holder if it has one. */
  readonly #pairs = new Map<string, { readonly follower: Vip; owner: NodeId | null }>();

  constructor(services: ServiceState, hosts: ReadonlyMap<NodeId, Host>) {
    const { allocations, assignments, excludedIds, nodeIds, probes } = services;
    this.#hosts = new Map(
      [...hosts].filter(([id]) => nodeIds.length === 0 || nodeIds.includes(id)),
    );
    this.#findings = probes ? { probes } : {};
    this.#excluded = new Set(excludedIds);
    for (const { owner, revoked } of assignments.values()) if (!revoked) this.add(owner, 1);
    allocations.forEach((follower) => {
      const first = allocations.get(follower.egress?.follows ?? '');
      if (first) this.#pairs.set(first.address, { follower, owner: ownerOf(services, first) });
    });
  }

  assign(address: string, id: NodeId): void {
    this.add(id, 1);
    const pair = this.#pairs.get(address);
    if (pair !== undefined) pair.owner = id;
  }

  add(id: NodeId, count: number): void {
    this.#loads.set(id, (this.#loads.get(id) ?? 0) + count);
  }

  /** The number of VIPs that move with this one, including itself. */
  size({ address }: Vip): number {
    return this.#pairs.has(address) ? 2 : 1;
  }

  /** The two VIPs of a pair are separated only if no member can hold both. */
  canHold(id: NodeId, vip: Vip): boolean {
    if (!this.#accepts(id, vip)) return false;
    if (vip.egress === undefined) return true;
    const followed = this.#pairs.get(vip.egress.follows ?? '')?.owner;
    if (followed != null) return id === followed || !this.#accepts(followed, vip);
    const follower = this.#pairs.get(vip.address)?.follower;
    if (follower === undefined || this.#accepts(id, follower)) return true;
    return ![...this.#hosts].some(
      ([other, { stability }]) =>
        stability !== 'unconfirmed' && this.#accepts(other, vip) && this.#accepts(other, follower),
    );
  }

  #accepts(id: NodeId, vip: Vip): boolean {
    const refuses = this.#hosts.get(id)?.refuses;
    if (refuses === undefined || !isEligible(id, vip)) return false;
    return !(refuses.has(allVips) || refuses.has(vip.pool) || refuses.has(vip.address));
  }

  /** Also covers the VIP that follows this one, which cannot leave by itself. */
  rank(id: NodeId, vip: Vip): number {
    const follower = vip.egress && this.#pairs.get(vip.address)?.follower;
    return Math.max(this.#ownRank(id, vip), follower ? this.#ownRank(id, follower) : Rank.forwards);
  }

  #ownRank(id: NodeId, vip: Vip): number {
    if (probeFailureOf(this.#findings, id, vip) !== undefined) return Rank.drops;
    const host = this.#hosts.get(id);
    if (host === undefined || host.fault === 'proxy-not-synced' || host.unserved.has(vip.address)) {
      return Rank.drops;
    }
    return host.fault === null ? Rank.forwards : Rank.doubtful;
  }

  /** A cordon counts for more than the label, as in the placement order. */
  avoidance(id: NodeId): number {
    return (this.#hosts.get(id)?.isCordoned ? 2 : 0) + Number(this.#excluded.has(id));
  }

  /** Whether another member has at least two VIPs fewer, or is less to be avoided. */
  isOverloaded(id: NodeId): boolean {
    const load = this.#loads.get(id) ?? 0;
    for (const other of this.#hosts.keys()) {
      const gain = this.avoidance(id) - this.avoidance(other);
      if (gain === 0 ? load - (this.#loads.get(other) ?? 0) >= 2 : gain > 0) return true;
    }
    return false;
  }

  /** Whether a VIP should leave at once, because its holder may be about to reboot. */
  shouldVacate(id: NodeId, vip: Allocation, assignedAt: Index): boolean {
    const host = this.#hosts.get(id);
    if (host?.markedAt === undefined || assignedAt > host.markedAt) return false;
    const isForced = host.labeledAt !== undefined && assignedAt <= host.labeledAt;
    if (!isForced && !isSeamless(vip, host)) return false;
    const to = isForced ? this.best(vip) : this.bestSuccessor(id, vip);
    return to !== null && this.avoidance(to) < this.avoidance(id) && this.improves(id, to, vip);
  }

  /** Whether `to` forwards, and is better than the holder would be without this VIP. */
  improves(from: NodeId, to: NodeId, vip: Vip): boolean {
    const target = this.candidate(to, vip);
    return target.rank === Rank.forwards && isBetter(target, this.asHolder(from, vip));
  }

  candidate(id: NodeId, vip: Vip, preferred: readonly NodeId[] = []): Candidate {
    const { current } = this.#routeRank(id, vip);
    return {
      isRouted: current < UNROUTED,
      rank: this.rank(id, vip),
      lostSessions: Math.min(current, UNROUTED),
      handoverPosition: preferred.includes(id) ? preferred.indexOf(id) : MAX_FORMER_OWNERS,
      isCordoned: this.#hosts.get(id)?.isCordoned === true,
      isExcluded: this.#excluded.has(id),
      score: scoreOf(id, vip),
      load: this.#loads.get(id) ?? 0,
    };
  }

  /** The VIP's holder, without that VIP and its follower in its load. */
  asHolder(id: NodeId, vip: Vip): Candidate {
    const candidate = this.candidate(id, vip);
    return { ...candidate, load: candidate.load - this.size(vip) };
  }

  #routeRank(id: NodeId, { pool, address }: Vip): RouteRank {
    const ranks = this.#hosts.get(id)?.routeRanks;
    return (ranks?.size && ranks.get(rankSubject(pool, address))) || bestRank;
  }

  /** @param preferred members that come first, in this order, among equals in rank and routes */
  best(
    vip: Vip,
    preferred: readonly NodeId[] = [],
    accepts: (id: NodeId) => boolean = () => true,
  ): NodeId | null {
    let best: NodeId | null = null;
    let leading: Candidate | null = null;
    for (const [id, { stability }] of this.#hosts) {
      if (stability === 'unconfirmed' || !this.canHold(id, vip)) continue;
      const candidate = this.candidate(id, vip, preferred);
      if ((leading !== null && !isBetter(candidate, leading)) || !accepts(id)) continue;
      best = id;
      leading = candidate;
    }
    return best;
  }

  /** The best of the members that {@link inherits} accepts. */
  bestSuccessor(from: NodeId, vip: Allocation, preferred: readonly NodeId[] = []): NodeId | null {
    return this.best(vip, preferred, (to) => this.inherits(from, to, vip));
  }

  /** Whether the network lets `to` forward to every host that has connections through `from`. */
  inherits(from: NodeId, to: NodeId, vip: Allocation): boolean {
    const forwards = (holder: NodeId, id: NodeId): boolean =>
      this.#hosts.get(holder)?.forwardsTo?.(id, vip) !== false;
    const nodes = vip.spread?.nodes ?? [];
    return forwards(to, from) && nodes.every(({ id }) => forwards(to, id) || !forwards(from, id));
  }

  /** Whether a better member should take over. */
  isOutranked(id: NodeId, vip: Vip): boolean {
    return this.#hasBetterProxy(id, vip) || this.#hasBetterRoutes(id, vip);
  }

  #hasBetterRoutes(id: NodeId, vip: Vip): boolean {
    const own = this.#routeRank(id, vip);
    if (own.asHolder === 0) return false;
    for (const [other, { stability }] of this.#hosts) {
      const theirs = this.#routeRank(other, vip);
      if (stability === 'unconfirmed' || theirs.asSuccessor >= UNROUTED) continue;
      const forwardsEnough =
        own.asHolder >= UNROUTED || this.rank(other, vip) <= this.rank(id, vip);
      if (forwardsEnough && outranks(theirs, own) && this.canHold(other, vip)) return true;
    }
    return false;
  }

  /**
   * A doubtful holder yields only after a lasting
   * difference, because a signal that fails on all nodes neither fails nor recovers in step.
   */
  #hasBetterProxy(id: NodeId, vip: Vip): boolean {
    const rank = this.rank(id, vip);
    if (rank === Rank.forwards) return false;
    if (rank === Rank.doubtful && this.#hosts.get(id)?.stability !== 'steady') return false;
    for (const [other, { stability }] of this.#hosts) {
      if (this.#routeRank(other, vip).asSuccessor >= UNROUTED) continue;
      const counts = rank === Rank.drops ? stability !== 'unconfirmed' : stability === 'steady';
      if (counts && this.rank(other, vip) < rank && this.canHold(other, vip)) return true;
    }
    return false;
  }
}
