/** Decides which member holds which Service VIP. Pure; safety rests on the ledger, not on this. */
import type { PoolRank, VipReport } from '../../raft/message.ts';
import type { Index, NodeId, RouteRank } from '../../raft/types.ts';
import { bestRank, outranks, rankSubject, UNROUTED } from '../route-rank.ts';
import { FRESH_MOVE_MS, MAX_FORMER_OWNERS, recentOwners } from '../state/former-owners.ts';
import type { PathVip } from '../state/link-test.ts';
import { probeFailureOf } from '../state/probes.ts';
import {
  type Allocation,
  type Assignment,
  type ForwardingFault,
  isEligible,
  type Reassignment,
  type ServiceState,
} from '../state/services.ts';
import type { Marks } from './maintenance.ts';
import { type Candidate, decidingCriterion, isBetter } from './placement-order.ts';

/** In a list of refusals: every VIP. */
export const allVips = '*';
/** Accompanies {@link allVips} if the member's responder has failed, and so serves nothing. */
export const responderFailed = '!';

/** VIPs are down between the two entries of a move, so those that still work move in batches. */
export const MAX_PLANNED_MOVES = 24;

/** A live member. */
export interface Host extends Marks {
  /**
   * `unconfirmed` has not reported to this leader yet: it keeps its VIPs and gets no more.
   * `steady` has been up for a while, and its `fault` has not changed in that time.
   */
  readonly stability: 'unconfirmed' | 'recent' | 'steady';
  /** Addresses and pool names that it cannot hold, or {@link allVips}. */
  readonly refuses: ReadonlySet<string>;
  readonly fault: ForwardingFault | null;
  /** VIPs with a local endpoint for which its service proxy has none. */
  readonly unserved: ReadonlySet<string>;
  /** Whether it can list its connections, without which a handover may lose some; if known. */
  readonly usesConntrack?: boolean | undefined;
  /** Whether its path to a member has passed the link self-test. Absent before the first. */
  readonly forwardsTo?: (id: NodeId, vip: PathVip) => boolean;
  readonly vips?: VipReport | undefined;
  /** By {@link rankSubject}, where it lacks BGP sessions. */
  readonly routeRanks?: ReadonlyMap<string, Omit<PoolRank, 'subject'>>;
}

export interface Placement {
  readonly revoke: readonly string[];
  readonly assign: readonly Reassignment[];
}

export interface Move {
  readonly address: string;
  readonly from: NodeId;
  readonly to: NodeId;
}

/** Lower is better. A `doubtful` host still has its forwarding rules, but they may be outdated. */
const Rank = { forwards: 0, doubtful: 1, drops: 2 } as const;

/** The next steps; none once every VIP has a holder that it need not leave. */
export function place(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
  isReleased: (revocation: Assignment) => boolean,
  nowWallMs = 0,
  targets: ReadonlyMap<string, NodeId> = new Map(),
): Placement {
  const { allocations, assignments } = services;
  const candidates = new Candidates(services, hosts);
  const revoke: string[] = [];
  const assign: Reassignment[] = [];
  let moving = 0;

  // A former owner that cannot list its connections would pass them on, and so reset them.
  const losesConnections = (id: NodeId): boolean => hosts.get(id)?.usesConntrack === false;
  const sparingFormers = (best: NodeId | null, vip: Allocation): NodeId | null => {
    if (best === null || !losesConnections(best)) return best;
    const formers = recentOwners(services, vip.address, nowWallMs);
    if (!formers.includes(best)) return best;
    const other = candidates.best(vip, [], (id) => !formers.includes(id));
    const apartFromLoad = (id: NodeId): Candidate => ({
      ...candidates.candidate(id, vip),
      load: 0,
    });
    return other === null || isBetter(apartFromLoad(best), apartFromLoad(other)) ? best : other;
  };
  // A handover ring of two needs no agent on the host that is leaving, unlike a longer one.
  const preferredFor = (vip: Allocation, released?: Assignment): readonly NodeId[] => {
    const formers = (): readonly NodeId[] =>
      recentOwners(services, vip.address, nowWallMs).filter((id) => !losesConnections(id));
    if (released && !candidates.canHold(released.owner, vip)) return formers();
    if (released && hosts.get(released.owner)?.markedAt !== undefined)
      return formers().filter((id) => candidates.avoidance(id) === 0);
    return [targets.get(vip.address) ?? []].flat();
  };
  const successorOf = (vip: Allocation, released?: Assignment): NodeId | null => {
    const preferred = preferredFor(vip, released);
    const isVacated = released && hosts.get(released.owner)?.markedAt !== undefined;
    const inheritor = isVacated ? candidates.bestSuccessor(released.owner, vip, preferred) : null;
    const successor = sparingFormers(inheritor, vip) === inheritor ? inheritor : null;
    const first = candidates.best(vip, preferred);
    const mustLeave = isVacated || !released || !candidates.canHold(released.owner, vip);
    const best = mustLeave ? sparingFormers(first, vip) : first;
    if (successor === null || best === null) return best;
    const isAsGood =
      candidates.rank(successor, vip) === Rank.forwards &&
      candidates.avoidance(successor) <= candidates.avoidance(best);
    return isAsGood ? successor : best;
  };
  const choose = (address: string, released?: Assignment): void => {
    const allocation = allocations.get(address);
    const owner = allocation ? successorOf(allocation, released) : null;
    if (owner !== null) candidates.assign(address, owner);
    if (owner !== null || released !== undefined) {
      assign.push({ address, owner, after: released?.index ?? 0 });
    }
  };
  /** They are placed last, when the holder of the VIP that they follow is known. */
  const followers: (readonly [address: string, released: Assignment | undefined])[] = [];
  const reassign = (address: string, released?: Assignment): void => {
    if (allocations.get(address)?.egress?.follows === undefined) choose(address, released);
    else followers.push([address, released]);
  };
  // This runs for each batch of a move, and forEach allocates nothing per VIP.
  assignments.forEach((current, address) => {
    if (!current.revoked) {
      if (!allocations.has(address) || !hosts.has(current.owner)) revoke.push(address);
    } else if (isReleased(current)) reassign(address, current);
    else moving++;
  });
  allocations.forEach((_, address) => {
    if (!assignments.has(address)) reassign(address);
  });
  for (const [address, released] of followers) choose(address, released);
  if (revoke.length + assign.length > 0) return { revoke, assign };

  for (const allocation of allocations.values()) {
    if (revoke.length + moving >= MAX_PLANNED_MOVES) break;
    const owner = ownerOf(services, allocation);
    if (owner === null) continue;
    const mustMove =
      !candidates.canHold(owner, allocation) ||
      candidates.isOutranked(owner, allocation) ||
      candidates.shouldVacate(owner, allocation, assignments.get(allocation.address)?.index ?? 0);
    if (mustMove) revoke.push(allocation.address);
  }
  return { revoke, assign };
}

/** The moves that would spread the VIPs evenly over the best members that forward. */
export function rebalancingMoves(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
): readonly Move[] {
  const candidates = new Candidates(services, hosts);
  const moves: Move[] = [];
  for (const allocation of services.allocations.values()) {
    const [from, to] = [ownerOf(services, allocation), candidates.best(allocation)];
    if (from === null || to === null || !candidates.improves(from, to, allocation)) continue;
    candidates.add(from, -candidates.size(allocation));
    candidates.add(to, candidates.size(allocation));
    moves.push({ address: allocation.address, from, to });
  }
  return moves;
}

/**
 * The moves that the leader makes by itself: to a preferred Node, and, once all members are steady,
 * those that improve the balance without interrupting any traffic.
 */
export function automaticMoves(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
  nowWallMs: number,
): readonly Move[] {
  const steady = new Map([...hosts].filter(([, { stability }]) => stability === 'steady'));
  const candidates = new Candidates(services, steady);
  const isSettled = steady.size === hosts.size;
  const moves: Move[] = [];
  for (const vip of services.allocations.values()) {
    const { address } = vip;
    const from = ownerOf(services, vip);
    if (from === null || !steady.has(from) || moves.length >= MAX_PLANNED_MOVES) continue;
    const mayBalance =
      isSettled && isSeamless(vip, hosts.get(from)) && candidates.isOverloaded(from);
    const mayPrefer = vip.nodeScores?.some(({ score }) => score > scoreOf(from, vip));
    if (!mayBalance && !mayPrefer) continue;
    const movedAt = services.formerOwners?.get(address)?.[0]?.releasedWallMs;
    if (movedAt !== undefined && Math.abs(nowWallMs - movedAt) < FRESH_MOVE_MS) continue;
    const formers = recentOwners(services, address, nowWallMs).filter((id) => id !== from);
    const choices = [formers, []].flatMap((preferred) => [
      ...(mayPrefer ? [candidates.best(vip, preferred)] : []),
      candidates.bestSuccessor(from, vip, preferred),
    ]);
    const to = choices.find((id) => {
      if (id === null || !candidates.improves(from, id, vip)) return false;
      // A longer handover ring would depend on the agent of the host in its middle.
      const keepsRing = formers.length === 0 || formers.includes(id);
      const keepsClients = keepsRing && candidates.inherits(from, id, vip);
      return (mayBalance && keepsClients) || scoreOf(id, vip) > scoreOf(from, vip);
    });
    if (to == null) continue;
    candidates.add(from, -1);
    candidates.add(to, 1);
    moves.push({ address, from, to });
  }
  return moves;
}

/** Why the VIP is on its holder, compared with the best other candidate; null without a holder. */
export function placementReason(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
  vip: Allocation,
  nameOf: (id: NodeId) => string,
): string | null {
  const owner = ownerOf(services, vip);
  if (owner === null) return null;
  const followed = services.allocations.get(vip.egress?.follows ?? '');
  if (followed && ownerOf(services, followed) === owner)
    return `it also holds ${followed.address}, and egress needs both families on one node`;
  const others = new Map([...hosts].filter(([id]) => id !== owner));
  const next = new Candidates(services, others).best(vip);
  if (next === null) {
    if (vip.egress?.members?.every((id) => id === owner)) return 'no other member has a pod';
    const hasOnlyEndpoint = vip.localMembers?.every((id) => id === owner);
    return `no other member ${hasOnlyEndpoint ? 'has a ready endpoint' : 'can hold it'}`;
  }
  const candidates = new Candidates(services, hosts);
  const [holder, other] = [candidates.asHolder(owner, vip), candidates.candidate(next, vip)];
  const advantage = decidingCriterion(holder, other)?.advantage;
  if (advantage === undefined) return `no other member is better; ${nameOf(next)} is next`;
  if (isBetter(holder, other)) return `it comes before ${nameOf(next)} because it ${advantage}`;
  const why =
    hosts.get(owner)?.usesConntrack === true
      ? ''
      : ": the holder's service proxy is not known to use conntrack, so a move might reset " +
        'connections, and only `holdfast service rebalance` or `member drain` makes one';
  return `it has not been moved to ${nameOf(next)}, which ${advantage}${why}`;
}

/** Whether a planned move away from this holder interrupts none of the VIP's traffic. */
function isSeamless({ isMovable }: Allocation, holder: Host | undefined): boolean {
  return isMovable === true && holder?.usesConntrack === true;
}

function scoreOf(id: NodeId, { nodeScores }: Vip): number {
  return nodeScores?.find((it) => it.id === id)?.score ?? 0;
}

/** The members whose fault makes them give up a VIP that any member could hold. */
export function outrankedIds(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
): ReadonlySet<NodeId> {
  const faulty = [...hosts].filter(([, { fault }]) => fault !== null).map(([id]) => id);
  if (faulty.length === 0) return new Set();
  const candidates = new Candidates(services, hosts);
  const anyVip = { address: '', pool: '', localMembers: null };
  return new Set(faulty.filter((id) => candidates.isOutranked(id, anyVip)));
}

function ownerOf({ assignments }: ServiceState, { address }: Allocation): NodeId | null {
  const current = assignments.get(address);
  return current?.revoked === false ? current.owner : null;
}

type Vip = Pick<
  Allocation,
  'address' | 'pool' | 'localMembers' | 'selectedMembers' | 'nodeScores' | 'isIdle' | 'egress'
>;

/** The live Kubernetes nodes, compared by the placement order. */
class Candidates {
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
