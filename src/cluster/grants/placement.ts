/** Decides which member holds which Service VIP. Pure; safety rests on the ledger, not on this. */
import type { NodeId } from '../../raft/types.ts';
import type { Allocation, Assignment, Reassignment, ServiceState } from '../state/services.ts';

/** In a list of refusals: every VIP. */
export const allVips = '*';

/** VIPs are down between the two entries of a move, so those that still work move in batches. */
export const maxPlannedMoves = 24;

/** Work on more VIPs than this queues with other long work, and so gets a turn of its own. */
export const manyServiceVips = 512;

/** A live member. */
export interface Host {
  /**
   * `unconfirmed` has not reported to this leader yet: it keeps its VIPs and gets no more.
   * `recent` gets VIPs that need a holder. Only `steady` takes VIPs from a working holder.
   */
  readonly standing: 'unconfirmed' | 'recent' | 'steady';
  /** Addresses and pool names that it cannot hold, or {@link allVips}. */
  readonly refuses: ReadonlySet<string>;
}

export interface Placement {
  readonly revoke: readonly string[];
  readonly assign: readonly Reassignment[];
}

/** The next steps towards an even spread; none once that is reached. */
export function place(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
  isReleased: (revocation: Assignment) => boolean,
): Placement {
  const { allocations, assignments } = services;
  const loads = new Loads(services, hosts);
  const revoke: string[] = [];
  const assign: Reassignment[] = [];
  let moving = 0;

  const reassign = (address: string, released?: Assignment): void => {
    const allocation = allocations.get(address);
    const owner = allocation === undefined ? null : loads.best(allocation, 'recent');
    if (owner !== null) loads.add(owner, 1);
    if (owner !== null || released !== undefined) {
      assign.push({ address, owner, after: released?.index ?? 0 });
    }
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
  if (revoke.length + assign.length > 0) return { revoke, assign };

  const ownerOf = ({ address }: Allocation): NodeId | null => {
    const current = assignments.get(address);
    return current?.revoked === false ? current.owner : null;
  };
  for (const allocation of allocations.values()) {
    if (revoke.length + moving >= maxPlannedMoves) break;
    const owner = ownerOf(allocation);
    if (owner !== null && !loads.canHold(owner, allocation)) revoke.push(allocation.address);
  }
  if (revoke.length + moving > 0) return { revoke, assign };

  for (const allocation of allocations.values()) {
    const [owner, target] = [ownerOf(allocation), loads.best(allocation, 'steady')];
    if (owner === null || target === null || loads.of(owner) - loads.of(target) < 2) continue;
    loads.add(owner, -1);
    loads.add(target, 1);
    if (revoke.push(allocation.address) === maxPlannedMoves) break;
  }
  return { revoke, assign };
}

/** VIPs per member. An excluded member counts as fuller than any other can be. */
class Loads {
  readonly #hosts: ReadonlyMap<NodeId, Host>;
  readonly #counts = new Map<NodeId, number>();

  constructor(
    { allocations, assignments, excludedIds, nodeIds }: ServiceState,
    hosts: ReadonlyMap<NodeId, Host>,
  ) {
    this.#hosts = new Map(
      [...hosts].filter(([id]) => nodeIds.length === 0 || nodeIds.includes(id)),
    );
    for (const id of excludedIds) this.#counts.set(id, allocations.size + 1);
    for (const { owner, revoked } of assignments.values()) if (!revoked) this.add(owner, 1);
  }

  of(id: NodeId): number {
    return this.#counts.get(id) ?? 0;
  }

  add(id: NodeId, count: number): void {
    this.#counts.set(id, this.of(id) + count);
  }

  canHold(id: NodeId, { address, pool, localMembers }: Allocation): boolean {
    const refuses = this.#hosts.get(id)?.refuses;
    if (refuses === undefined || localMembers?.includes(id) === false) return false;
    return !(refuses.has(allVips) || refuses.has(pool) || refuses.has(address));
  }

  /** The least loaded member that can hold the VIP. */
  best(allocation: Allocation, atLeast: 'recent' | 'steady'): NodeId | null {
    let best: NodeId | null = null;
    let least = Number.POSITIVE_INFINITY;
    for (const [id, { standing }] of this.#hosts) {
      if (standing !== 'steady' && standing !== atLeast) continue;
      const load = this.of(id);
      if (load >= least || !this.canHold(id, allocation)) continue;
      best = id;
      least = load;
    }
    return best;
  }
}
