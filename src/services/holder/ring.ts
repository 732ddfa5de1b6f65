/**
 * Computes the *ring* of a Service VIP: the hosts that may have connections to the VIP, in the
 * order in which a packet visits them. handover.ts explains what the ring is for. Pure.
 *
 * After the VIP has moved from n1 to n2 and then to n3, the ring is n3, n2, n1. It begins with the
 * *owner*, the member that the log assigns the VIP to, and continues with the *former owners*. If
 * n4 then *adopts* the VIP, that is, takes it over without a leader, clients send their packets to
 * n4. So n4 puts itself first: n4, n3, n2, n1.
 */
import { MAX_FORMER_OWNERS } from '../../cluster/state/former-owners.ts';
import type { Millis, NodeId } from '../../raft/types.ts';

/** For this long after a move, a router may still send the VIP's packets to the previous holder. */
export const ROUTER_LAG_MS: Millis = 2_500;

export interface RingFacts {
  readonly selfId: NodeId;
  /** Null while the VIP is between two owners. */
  readonly owner: NodeId | null;
  /** Whether this host has adopted the VIP, and has since concluded that the owner is dead. */
  readonly isOwnerLost: boolean;
  /**
   * The VIP's former owners, the most recent first. After an adoption, the list also has a record
   * with this host's own ID, which this host has made because no leader could.
   */
  readonly formers: readonly NodeId[];
  /** Whether this host holds the VIP without an assignment. */
  readonly hasAdopted: boolean;
}

export interface RingPosition {
  /**
   * The other hosts, beginning with the one after this host. The hosts before this one follow at
   * the end, because a client with an outdated ARP cache enters the ring in its middle.
   */
  readonly others: readonly NodeId[];
  /** Whether this host is the last one that a packet from the holder reaches. */
  readonly isLast: boolean;
}

/** This host's position in the ring; null if the host is not in the ring, or is alone in it. */
export function ringOf(facts: RingFacts): RingPosition | null {
  const { selfId, owner, isOwnerLost, formers, hasAdopted } = facts;
  const adopter = hasAdopted && formers.includes(selfId) ? [selfId] : [];
  const ids = [...new Set([...adopter, ...(owner === null ? [] : [owner]), ...formers])]
    .filter((id) => !(isOwnerLost && id === owner))
    .slice(0, MAX_FORMER_OWNERS);
  const at = ids.indexOf(selfId);
  if (at < 0 || ids.length < 2) return null;
  return { others: [...ids.slice(at + 1), ...ids.slice(0, at)], isLast: at === ids.length - 1 };
}
