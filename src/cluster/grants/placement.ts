import type { NodeId } from '../../raft/types.ts';
import { recentOwners } from '../state/former-owners.ts';
import type { Allocation, Assignment, Reassignment, ServiceState } from '../state/services.ts';
import { Candidates, ownerOf, Rank } from './candidates.ts';
import type { Host } from './host.ts';
import { type Candidate, decidingCriterion, isBetter } from './placement-order.ts';

export { allVips, type Host, responderFailed } from './host.ts';

/** VIPs are down between the two entries of a move, so those that still work move in batches. */
export const MAX_PLANNED_MOVES = 24;

export interface Placement {
  readonly revoke: readonly string[];
  readonly assign: readonly Reassignment[];
}

interface Round {
  readonly services: ServiceState;
  readonly hosts: ReadonlyMap<NodeId, Host>;
  readonly candidates: Candidates;
  readonly nowWallMs: number;
  readonly targets: ReadonlyMap<string, NodeId>;
}

interface Unowned {
  readonly address: string;
  readonly released: Assignment | undefined;
}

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
  const round: Round = { services, hosts, candidates, nowWallMs, targets };
  const revoke: string[] = [];
  const unowned: Unowned[] = [];
  let moving = 0;
  // This runs for each batch of a move, and forEach allocates nothing per VIP.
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

/** A handover ring of two needs no agent on the host that is leaving, unlike a longer one. */
function preferredFor(round: Round, vip: Allocation, released?: Assignment): readonly NodeId[] {
  const { services, hosts, candidates, nowWallMs, targets } = round;
  const formers = (): readonly NodeId[] =>
    recentOwners(services, vip.address, nowWallMs).filter((id) => !losesConnections(round, id));
  if (released && !candidates.canHold(released.owner, vip)) return formers();
  if (released && hosts.get(released.owner)?.markedAt !== undefined)
    return formers().filter((id) => candidates.avoidance(id) === 0);
  return [targets.get(vip.address) ?? []].flat();
}

function sparingFormers(round: Round, best: NodeId | null, vip: Allocation): NodeId | null {
  const { services, candidates, nowWallMs } = round;
  if (best === null || !losesConnections(round, best)) return best;
  const formers = recentOwners(services, vip.address, nowWallMs);
  if (!formers.includes(best)) return best;
  const other = candidates.best(vip, [], (id) => !formers.includes(id));
  const apartFromLoad = (id: NodeId): Candidate => ({ ...candidates.candidate(id, vip), load: 0 });
  return other === null || isBetter(apartFromLoad(best), apartFromLoad(other)) ? best : other;
}

/** A former owner that cannot list its connections would pass them on, and so reset them. */
function losesConnections({ hosts }: Round, id: NodeId): boolean {
  return hosts.get(id)?.usesConntrack === false;
}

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
