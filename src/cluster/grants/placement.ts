/**
 * Decides which member holds which Service VIP. Pure.
 *
 * The member that the Raft log assigns a VIP to is its *owner*. A move takes two log entries.
 * Suppose that n1 owns a VIP and is drained. A first call of {@link place} *revokes* the VIP. The
 * VIP is *released* once n1 has confirmed that it no longer answers, or n1's grant has expired.
 * Only then does a later call assign the VIP to n2.
 *
 * n1 is now a *former owner*. For a while, n2 forwards the packets of n1's open connections to n1,
 * which is called a *handover*. An owner is *marked* if its Node was cordoned or newly excluded
 * from load balancers, and so may reboot soon (maintenance.ts).
 *
 * A bad choice in this file cannot give a VIP two holders, because ledger.ts decides when a VIP is
 * released.
 */
import { abridged } from '../../base/words.ts';
import type { NodeId } from '../../raft/types.ts';
import { recentOwners } from '../state/former-owners.ts';
import type { Allocation, Assignment, Reassignment, ServiceState } from '../state/services.ts';
import { decidingState, reasons, statesFrom } from '../state/serving.ts';
import { Candidates, ownerOf, Rank } from './candidates.ts';
import type { Host } from './host.ts';
import { type Candidate, decidingCriterion, isBetter } from './placement-order.ts';

/**
 * A VIP is down from its revocation until its new owner answers. When many working VIPs must move,
 * only this many are revoked at a time, so that none waits long for its new owner.
 */
export const MAX_PLANNED_MOVES = 24;

/** The contents of the next log entry: the addresses to revoke, and the new owners. */
export interface Placement {
  readonly revoke: readonly string[];
  readonly assign: readonly Reassignment[];
}

/** The inputs of one call of {@link place}. */
interface Round {
  readonly services: ServiceState;
  readonly hosts: ReadonlyMap<NodeId, Host>;
  readonly candidates: Candidates;
  readonly nowWallMs: number;
  /** By address, the member that automatic rebalancing has revoked the VIP for. */
  readonly targets: ReadonlyMap<string, NodeId>;
}

/** A VIP that needs an owner. */
interface Unowned {
  readonly address: string;
  /** The revocation of the previous owner; undefined if the VIP had no owner. */
  readonly released: Assignment | undefined;
}

/**
 * Returns the next revocations and assignments. Both lists are empty once no VIP needs to move.
 *
 * Urgent work comes first: assigning the VIPs that have no owner, and revoking those whose owner is
 * no longer live or whose Service is gone. VIPs leave a live owner only in a call that has no such
 * work.
 */
export function place(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
  isReleased: (revocation: Assignment) => boolean,
  nowWallMs = 0,
  targets: ReadonlyMap<string, NodeId> = new Map(),
): Placement {
  const { allocations, assignments } = services;
  const candidates = new Candidates(services, hosts);
  const round: Round = { services, hosts, candidates, nowWallMs, targets };
  const revoke: string[] = [];
  const unowned: Unowned[] = [];
  let moving = 0;
  // The leader runs this for each batch of a move, with thousands of VIPs. Unlike a `for` loop over
  // a Map, forEach allocates no array for each entry.
  assignments.forEach((current, address) => {
    if (!current.revoked) {
      if (!allocations.has(address) || !hosts.has(current.owner)) revoke.push(address);
    } else if (isReleased(current)) unowned.push({ address, released: current });
    else moving++;
  });
  allocations.forEach((_, address) => {
    if (!assignments.has(address)) unowned.push({ address, released: undefined });
  });
  const assign = chooseOwners(round, unowned);
  if (revoke.length + assign.length > 0) return { revoke, assign };
  return { revoke: misplacedVips(round, MAX_PLANNED_MOVES - moving), assign };
}

/**
 * Chooses an owner for each VIP. A dual-stack Service with egress needs both of its VIPs on one
 * host, so its IPv6 VIP *follows* its IPv4 VIP. Followers are placed last, when the owner of the
 * VIP that they follow is known.
 */
function chooseOwners(round: Round, unowned: readonly Unowned[]): readonly Reassignment[] {
  const { services, candidates } = round;
  const isFollower = ({ address }: Unowned): boolean =>
    services.allocations.get(address)?.egress?.follows !== undefined;
  const { first = [], followers = [] } = Object.groupBy(unowned, (it) =>
    isFollower(it) ? 'followers' : 'first',
  );
  const assign: Reassignment[] = [];
  for (const { address, released } of [...first, ...followers]) {
    const allocation = services.allocations.get(address);
    const owner = allocation ? successorOf(round, allocation, released) : null;
    if (owner !== null) candidates.assign(address, owner);
    if (owner !== null || released !== undefined) {
      assign.push({ address, owner, after: released?.index ?? 0 });
    }
  }
  return assign;
}

/**
 * The next owner of a VIP, or null if no member can hold the VIP.
 *
 * This is normally the best candidate. But suppose that the VIP leaves n1 because n1 is marked for
 * a reboot. n1 still has open connections, which survive only if the next owner can forward their
 * packets to n1. So the best member that can do so is chosen, provided that it is healthy, and is
 * no more likely to reboot than the best candidate.
 */
function successorOf(round: Round, vip: Allocation, released?: Assignment): NodeId | null {
  const { hosts, candidates } = round;
  const preferred = preferredFor(round, vip, released);
  const isVacated = released && hosts.get(released.owner)?.markedAt !== undefined;
  const inheritor = isVacated ? candidates.bestSuccessor(released.owner, vip, preferred) : null;
  const successor = sparingFormers(round, inheritor, vip) === inheritor ? inheritor : null;
  const first = candidates.best(vip, preferred);
  const mustLeave = isVacated || !released || !candidates.canHold(released.owner, vip);
  const best = mustLeave ? sparingFormers(round, first, vip) : first;
  if (successor === null || best === null) return best;
  const isAsGood =
    candidates.rank(successor, vip) === Rank.forwards &&
    candidates.avoidance(successor) <= candidates.avoidance(best);
  return isAsGood ? successor : best;
}

/**
 * The members that should get the VIP ahead of equally healthy ones, the best first.
 *
 * A VIP that must leave its owner goes back to a former owner if it can. Suppose that the VIP has
 * moved from n1 to n2, and n2's agent now stops. If the VIP went to n3, the packets of its oldest
 * connections would have to travel from n3 through n2 to n1, and n2 cannot pass them on without its
 * agent. If the VIP goes back to n1, only the connections that began on n2 are forwarded to n2,
 * whose kernel serves them without an agent.
 */
function preferredFor(round: Round, vip: Allocation, released?: Assignment): readonly NodeId[] {
  const { services, hosts, candidates, nowWallMs, targets } = round;
  const formers = (): readonly NodeId[] =>
    recentOwners(services, vip.address, nowWallMs).filter((id) => !losesConnections(round, id));
  if (released && !candidates.canHold(released.owner, vip)) return formers();
  if (released && hosts.get(released.owner)?.markedAt !== undefined)
    return formers().filter((id) => candidates.avoidance(id) === 0);
  return [targets.get(vip.address) ?? []].flat();
}

/**
 * Avoids returning a VIP to a former owner whose old connections would break if the VIP came back
 * ({@link losesConnections}). If the chosen member `best` is such a former owner, this returns a
 * member that has not owned the VIP recently, provided that this member is as good in everything
 * but its number of VIPs. In all other cases it returns `best`.
 */
function sparingFormers(round: Round, best: NodeId | null, vip: Allocation): NodeId | null {
  const { services, candidates, nowWallMs } = round;
  if (best === null || !losesConnections(round, best)) return best;
  const formers = recentOwners(services, vip.address, nowWallMs);
  if (!formers.includes(best)) return best;
  const other = candidates.best(vip, [], (id) => !formers.includes(id));
  const apartFromLoad = (id: NodeId): Candidate => ({ ...candidates.candidate(id, vip), load: 0 });
  return other === null || isBetter(apartFromLoad(best), apartFromLoad(other)) ? best : other;
}

/**
 * Whether the member would break its old connections if a VIP returned to it. A holder forwards
 * every connection that it does not know to the previous owner. If the agent cannot read Cilium's
 * table, it does not know the member's own old connections, so those would be forwarded too, and be
 * reset.
 */
function losesConnections({ hosts }: Round, id: NodeId): boolean {
  return hosts.get(id)?.usesConntrack === false;
}

/** Up to `limit` VIPs that should leave their owner although that owner is live. */
function misplacedVips({ services, candidates }: Round, limit: number): readonly string[] {
  const misplaced: string[] = [];
  for (const vip of services.allocations.values()) {
    if (misplaced.length >= limit) break;
    const owner = ownerOf(services, vip);
    if (owner === null) continue;
    const mustMove =
      !candidates.canHold(owner, vip) ||
      candidates.isOutranked(owner, vip) ||
      candidates.shouldVacate(owner, vip, services.assignments.get(vip.address)?.index ?? 0);
    if (mustMove) misplaced.push(vip.address);
  }
  return misplaced;
}

/**
 * Explains, for `holdfast service check`, why the VIP is on its owner and not on the best other
 * member. Null if the VIP has no owner.
 */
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
    if (vip.localMembers?.every((id) => id === owner))
      return 'no other member has a ready endpoint';
    const statesOf = statesFrom(services, hosts);
    const obstacles = (vip.localMembers ?? services.nodeIds).flatMap((id) => {
      const state = decidingState(statesOf(id, vip), 'takes');
      return id === owner || state === 'serves' ? [] : `${nameOf(id)} (${reasons[state]})`;
    });
    return `no other member can hold it${obstacles.length > 0 ? `: ${abridged(obstacles)}` : ''}`;
  }
  const candidates = new Candidates(services, hosts);
  const [holder, other] = [candidates.asHolder(owner, vip), candidates.candidate(next, vip)];
  const advantage = decidingCriterion(holder, other)?.advantage;
  if (advantage === undefined) return `no other member is better; ${nameOf(next)} is next`;
  if (isBetter(holder, other)) return `it comes before ${nameOf(next)} because it ${advantage}`;
  const why =
    hosts.get(owner)?.usesConntrack === true
      ? ''
      : ": the holder may be unable to list its proxy's connections, so a move might reset " +
        'connections, and only `holdfast service rebalance` or `member drain` makes one';
  return `it has not been moved to ${nameOf(next)}, which ${advantage}${why}`;
}

/**
 * The members that have a fault while a healthier member could take over from them. To judge the
 * members apart from any one Service, this asks whether each would lose an imaginary VIP that every
 * member may hold.
 */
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
