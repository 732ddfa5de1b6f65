/**
 * Answers the questions that placement asks about the live members: which of them can hold a
 * Service VIP, which is best, and whether the VIP should leave its holder. Pure.
 * ../state/serving.ts judges each member by itself, and placement-order.ts compares two members.
 *
 * - A member's *load* is the number of VIPs that are assigned to it.
 * - A member's *rank* says how reliably it forwards a VIP's traffic to the pods. That is the job of
 *   its *service proxy*, usually kube-proxy.
 * - A member is *steady* once it has been live for 30 s, without a change in its health.
 * - A *pair* is the two VIPs of a dual-stack Service whose pods connect out from the VIP (egress).
 *   Both VIPs must be on the pods' host, so the IPv6 VIP, the *follower*, goes where the IPv4 VIP
 *   goes.
 * - In a *handover*, the new holder of a VIP forwards the packets of older connections to the host
 *   on which they began, so that those connections survive the move.
 */
import type { Index, NodeId, RouteRank } from '../../raft/types.ts';
import { bestRank, outranks, rankSubject, UNROUTED } from '../route-rank.ts';
import { MAX_FORMER_OWNERS } from '../state/former-owners.ts';
import type { Allocation, ServiceState } from '../state/services.ts';
import { type Vip as ServedVip, type StatesOf, statesFrom, treatment } from '../state/serving.ts';
import type { Host } from './host.ts';
import { type Candidate, isBetter } from './placement-order.ts';

/**
 * The ranks; lower is better. The forwarding rules of a `doubtful` member are still in its kernel,
 * but may be outdated. A member that `drops` is known not to deliver the VIP's traffic.
 */
export const Rank = { forwards: 0, doubtful: 1, drops: 2 } as const;

/**
 * Whether the VIP can leave this holder without interrupting any traffic. The settings of the VIP's
 * pool and Services must allow such a move (`isMovable`). The holder's service proxy must also keep
 * its connections in a table that the agent can read, so that a handover can find them.
 */
export function isSeamless({ isMovable }: Allocation, holder: Host | undefined): boolean {
  return isMovable === true && holder?.usesConntrack === true;
}

/** How well the member's Node matches the pool's `preferredNodeSelectors`; higher is better. */
export function scoreOf(id: NodeId, { nodeScores }: Vip): number {
  return nodeScores?.find((it) => it.id === id)?.score ?? 0;
}

/** The member that the VIP is assigned to; null if there is none, or the VIP has been revoked. */
export function ownerOf({ assignments }: ServiceState, { address }: Allocation): NodeId | null {
  const current = assignments.get(address);
  return current?.revoked === false ? current.owner : null;
}

type Vip = ServedVip & Pick<Allocation, 'nodeScores'>;

/**
 * The live members that are Kubernetes Nodes. An instance serves one round of decisions. The caller
 * records each decision with {@link assign} or {@link add}, so that later decisions see the new
 * loads.
 */
export class Candidates {
  readonly #hosts: ReadonlyMap<NodeId, Host>;
  readonly #nodeIds: readonly NodeId[];
  readonly #statesOf: StatesOf;
  readonly #loads = new Map<NodeId, number>();
  /** The members whose Node has the label that excludes it from load balancers. */
  readonly #excluded: ReadonlySet<NodeId>;
  /** By the address of a pair's IPv4 VIP: the pair's follower, and the owner of the IPv4 VIP. */
  readonly #pairs = new Map<string, { readonly follower: Vip; owner: NodeId | null }>();

  constructor(services: ServiceState, hosts: ReadonlyMap<NodeId, Host>) {
    const { allocations, assignments, excludedIds, nodeIds } = services;
    this.#hosts = new Map(
      [...hosts].filter(([id]) => nodeIds.length === 0 || nodeIds.includes(id)),
    );
    this.#nodeIds = nodeIds;
    this.#statesOf = statesFrom(services, hosts);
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

  /** Changes a member's load. `count` is negative for VIPs that leave the member. */
  add(id: NodeId, count: number): void {
    this.#loads.set(id, (this.#loads.get(id) ?? 0) + count);
  }

  /** How many VIPs move if this VIP moves: two if it has a follower, and otherwise one. */
  size({ address }: Vip): number {
    return this.#pairs.has(address) ? 2 : 1;
  }

  /**
   * Whether the member may keep the VIP, or may take it. For a pair, only a member that can hold
   * both VIPs qualifies. The two are separated only if no such member exists.
   */
  canHold(id: NodeId, vip: Vip, how: 'keeps' | 'takes' = 'keeps'): boolean {
    if (!this.#accepts(id, vip, how)) return false;
    if (vip.egress === undefined) return true;
    const followed = this.#pairs.get(vip.egress.follows ?? '')?.owner;
    if (followed != null) return id === followed || !this.#accepts(followed, vip);
    const follower = this.#pairs.get(vip.address)?.follower;
    if (follower === undefined || this.#accepts(id, follower)) return true;
    return ![...this.#hosts.keys()].some(
      (other) => this.#accepts(other, vip, 'takes') && this.#accepts(other, follower),
    );
  }

  #accepts(id: NodeId, vip: Vip, how: 'keeps' | 'takes' = 'keeps'): boolean {
    const answer = treatment(this.#statesOf(id, vip), how);
    if (answer !== 'last') return answer === '-';
    return how === 'keeps' ? !this.#hasRelief(id, vip) : this.#hasNoOtherPlace(vip);
  }

  /**
   * Whether another member could serve the VIP now, in place of its drained holder `id`. A member
   * that drops the traffic or has no BGP session counts only if the holder has the same fault.
   */
  #hasRelief(id: NodeId, vip: Vip): boolean {
    const serves = (member: NodeId): boolean =>
      this.#ownRank(member, vip) < Rank.drops && this.#routeRank(member, vip).current < UNROUTED;
    return [...this.#hosts.keys()].some(
      (other) =>
        treatment(this.#statesOf(other, vip), 'takes') === '-' && (serves(other) || !serves(id)),
    );
  }

  /**
   * Whether a drained member may be given the VIP, as after a restart of its agent. Every Node must
   * be drained or unfit for the VIP. A Node whose agent is merely away rules this out, because its
   * kernel may still answer for the VIP (../state/sole-vips.ts).
   */
  #hasNoOtherPlace(vip: Vip): boolean {
    const isRuledOut = (id: NodeId): boolean => {
      const lasting = this.#statesOf(id, vip).filter(
        (state) => state !== 'agent-away' && state !== 'stopping' && state !== 'responder-failed',
      );
      return treatment(lasting, 'keeps') !== '-';
    };
    return this.#nodeIds.length > 0 && this.#nodeIds.every(isRuledOut);
  }

  /**
   * The member's {@link Rank} for the VIP. A follower cannot move by itself, so the IPv4 VIP of a
   * pair gets the worse of the two VIPs' ranks, and takes the follower along.
   */
  rank(id: NodeId, vip: Vip): number {
    const follower = vip.egress && this.#pairs.get(vip.address)?.follower;
    return Math.max(this.#ownRank(id, vip), follower ? this.#ownRank(id, follower) : Rank.forwards);
  }

  #ownRank(id: NodeId, vip: Vip): number {
    const forwards = this.#hosts.has(id) ? treatment(this.#statesOf(id, vip), 'forwards') : 'no';
    if (forwards === '-') return Rank.forwards;
    return forwards === 'maybe' ? Rank.doubtful : Rank.drops;
  }

  /**
   * How strongly VIPs should keep away from the member: 0 for not at all, 1 if its Node is excluded
   * from load balancers, 2 if the Node is cordoned, and 3 for both. placement-order.ts also ranks a
   * cordon above the exclusion.
   */
  avoidance(id: NodeId): number {
    return (this.#hosts.get(id)?.isCordoned ? 2 : 0) + Number(this.#excluded.has(id));
  }

  /**
   * Whether rebalancing may want to take a VIP from this member. That is so if another member has a
   * lower {@link avoidance}, or has the same avoidance and at least two VIPs fewer.
   */
  isOverloaded(id: NodeId): boolean {
    const load = this.#loads.get(id) ?? 0;
    for (const other of this.#hosts.keys()) {
      const gain = this.avoidance(id) - this.avoidance(other);
      if (gain === 0 ? load - (this.#loads.get(other) ?? 0) >= 2 : gain > 0) return true;
    }
    return false;
  }

  /**
   * Whether the VIP should leave its holder now, because the holder's Node may be about to reboot
   * (maintenance.ts). After a cordon, the VIP leaves only if the move interrupts no traffic. After
   * the Node was newly excluded from load balancers, the VIP leaves even if the move does. Both
   * need a better member to go to.
   *
   * @param assignedAt the log index of the VIP's assignment. A VIP that was assigned after the
   *   cordon or the exclusion had no better place, and stays.
   */
  shouldVacate(id: NodeId, vip: Allocation, assignedAt: Index): boolean {
    const host = this.#hosts.get(id);
    if (host?.markedAt === undefined || assignedAt > host.markedAt) return false;
    const isForced = host.labeledAt !== undefined && assignedAt <= host.labeledAt;
    if (!isForced && !isSeamless(vip, host)) return false;
    const to = isForced ? this.best(vip) : this.bestSuccessor(id, vip);
    return to !== null && this.avoidance(to) < this.avoidance(id) && this.improves(id, to, vip);
  }

  /**
   * Whether moving the VIP from its holder `from` to the member `to` is a gain: `to` must be
   * healthy and not drained, and must win the comparison with `from`.
   */
  improves(from: NodeId, to: NodeId, vip: Vip): boolean {
    if (treatment(this.#statesOf(to, vip), 'takes') !== '-') return false;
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

  /**
   * Like {@link candidate}, for the VIP's present holder. The VIP and its follower are left out of
   * the holder's load. The holder is then compared fairly with other members, whose loads do not
   * include these VIPs either.
   */
  asHolder(id: NodeId, vip: Vip): Candidate {
    const candidate = this.candidate(id, vip);
    return { ...candidate, load: candidate.load - this.size(vip) };
  }

  #routeRank(id: NodeId, { pool, address }: Vip): RouteRank {
    const ranks = this.#hosts.get(id)?.routeRanks;
    return (ranks?.size && ranks.get(rankSubject(pool, address))) || bestRank;
  }

  /**
   * The best member that can hold the VIP, or null.
   *
   * @param preferred members that win, in this order, over others with the same rank and the same
   *   BGP sessions
   * @param accepts leaves out the members for which it returns false
   */
  best(
    vip: Vip,
    preferred: readonly NodeId[] = [],
    accepts: (id: NodeId) => boolean = () => true,
  ): NodeId | null {
    let best: NodeId | null = null;
    let leading: Candidate | null = null;
    for (const id of this.#hosts.keys()) {
      if (!this.canHold(id, vip, 'takes')) continue;
      const candidate = this.candidate(id, vip, preferred);
      if ((leading !== null && !isBetter(candidate, leading)) || !accepts(id)) continue;
      best = id;
      leading = candidate;
    }
    return best;
  }

  /** The best of the members that can take the VIP from `from` without losing its connections. */
  bestSuccessor(from: NodeId, vip: Allocation, preferred: readonly NodeId[] = []): NodeId | null {
    return this.best(vip, preferred, (to) => this.inherits(from, to, vip));
  }

  /**
   * Whether the VIP's open connections would survive a move from `from` to `to`, as far as the
   * network is concerned. `to` must be able to forward packets to `from`. For a spread VIP, `to`
   * must also reach every node that `from` can forward connections to.
   */
  inherits(from: NodeId, to: NodeId, vip: Allocation): boolean {
    const forwards = (holder: NodeId, id: NodeId): boolean =>
      this.#hosts.get(holder)?.forwardsTo?.(id, vip) !== false;
    const nodes = vip.spread?.nodes ?? [];
    return forwards(to, from) && nodes.every(({ id }) => forwards(to, id) || !forwards(from, id));
  }

  /** Whether the holder `id` should lose the VIP to a member that forwards or routes it better. */
  isOutranked(id: NodeId, vip: Vip): boolean {
    return this.#hasBetterProxy(id, vip) || this.#hasBetterRoutes(id, vip);
  }

  /**
   * Whether another member has lost fewer BGP sessions than the holder. That member must also
   * forward as well as the holder, unless the holder has no session at all.
   */
  #hasBetterRoutes(id: NodeId, vip: Vip): boolean {
    const own = this.#routeRank(id, vip);
    if (own.asHolder === 0) return false;
    for (const other of this.#hosts.keys()) {
      const theirs = this.#routeRank(other, vip);
      if (theirs.asSuccessor >= UNROUTED) continue;
      const forwardsEnough =
        own.asHolder >= UNROUTED || this.rank(other, vip) <= this.rank(id, vip);
      if (forwardsEnough && outranks(theirs, own) && this.canHold(other, vip, 'takes')) return true;
    }
    return false;
  }

  /**
   * Whether another member has a better rank than the holder. A holder that drops traffic loses the
   * VIP at once. A doubtful holder loses it only when both members have been steady for 30 s. The
   * reason is that an outage of the API server makes all nodes doubtful, one after the other, and
   * they also recover one after the other. Without the wait, VIPs would chase the last healthy
   * node.
   */
  #hasBetterProxy(id: NodeId, vip: Vip): boolean {
    const rank = this.rank(id, vip);
    if (rank === Rank.forwards) return false;
    if (rank === Rank.doubtful && this.#hosts.get(id)?.stability !== 'steady') return false;
    for (const [other, { stability }] of this.#hosts) {
      if (this.#routeRank(other, vip).asSuccessor >= UNROUTED) continue;
      const counts = rank === Rank.drops || stability === 'steady';
      if (counts && this.rank(other, vip) < rank && this.canHold(other, vip, 'takes')) return true;
    }
    return false;
  }
}
