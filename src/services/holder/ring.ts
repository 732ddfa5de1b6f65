/**
 * Computes the *ring* of a Service VIP: the hosts that may have connections to the VIP, in the
 * order in which a packet visits them. handover.ts explains what the ring is for. Pure.
 *
 * After the VIP has moved from n1 to n2 and then to n3, the ring is n3, n2, n1. It begins with the
 * *owner*, the member that the log assigns the VIP to, and continues with the *former owners*. If
 * n4 then *adopts* the VIP, that is, takes it over without a leader, clients send their packets to
 * n4. So n4 puts itself first: n4, n3, n2, n1.
 *
 * If the VIP instead returns from n3 to n2, the order changes to n2, n3, n1. The members do not
 * learn that at the same moment, and clients still send to n3 for a while. A packet must not skip a
 * host meanwhile, because n1, as the last one, resets what it does not know. Two rules prevent it:
 *
 * - A packet that has entered at the previous holder follows the previous order: n3, n2, n1. A host
 *   recognizes such a packet by its number of hops.
 * - The owner passes a packet that comes from a later host on to the host after that one. So n2
 *   sends n3's packets to n1, and not back to n3.
 *
 * An adopter follows both rules, because the others may not know of its place in the ring.
 */
import { MAX_FORMER_OWNERS } from '../../cluster/state/former-owners.ts';
import type { Millis, NodeId } from '../../raft/types.ts';
import type { NextHops } from '../../vip/responder.ts';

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
  /** Whether this host has its own record of an adoption, even of one that has ended. */
  readonly isUnrecorded: boolean;
}

export interface RingPosition {
  /**
   * The other hosts, beginning with the one after this host. The hosts before this one follow at
   * the end, because a client with an outdated ARP cache enters the ring in its middle.
   */
  readonly others: readonly NodeId[];
  /** Whether this host is the last one that a packet from the holder reaches. */
  readonly isLast: boolean;
  /**
   * For an adopter, or an owner that has returned: the hosts after this one, and then the holder. A
   * packet that comes from one of them goes on to the next of them.
   */
  readonly onward?: readonly NodeId[];
  /**
   * Set if the owner has moved ahead of this host. In the previous order, a packet reached this
   * host after `hops` hops, and went on to the hosts `behind`.
   */
  readonly previous?: { readonly hops: number; readonly behind: readonly NodeId[] };
}

/** This host's position in the ring; null if the host is not in the ring, or is alone in it. */
export function ringOf(facts: RingFacts): RingPosition | null {
  const { selfId, owner, isOwnerLost, formers, hasAdopted, isUnrecorded } = facts;
  const orderOf = (hosts: readonly (NodeId | null)[]): readonly NodeId[] =>
    [...new Set(hosts)]
      .filter((id): id is NodeId => id !== null && !(isOwnerLost && id === owner))
      .slice(0, MAX_FORMER_OWNERS);
  const adopter = hasAdopted && formers.includes(selfId) ? selfId : null;
  const ids = orderOf([adopter, owner, ...formers]);
  const at = ids.indexOf(selfId);
  if (at < 0 || ids.length < 2) return null;
  // A returning owner's record keeps its place, so the records still show the previous order.
  // An adopter that has yielded was ahead of the owner, which has no record for that.
  const wasAhead = isUnrecorded && formers[0] === selfId;
  const before = orderOf(wasAhead ? [selfId, owner, ...formers] : formers);
  const wasAt = before.indexOf(selfId);
  const ownerWasAt = owner === null ? -1 : before.indexOf(owner);
  const hasReturned = ownerWasAt > 0 && ownerWasAt < before.length - 1;
  const isOvertaken = hasReturned && adopter === null && wasAt >= 0 && wasAt < ownerWasAt;
  const others = [...ids.slice(at + 1), ...ids.slice(0, at)];
  const onward = others.slice(0, ids.length - at);
  return {
    others,
    isLast: at === ids.length - 1,
    ...((isUnrecorded || (hasReturned && owner === selfId)) && { onward }),
    ...(isOvertaken && { previous: { hops: wasAt, behind: before.slice(wasAt + 1) } }),
  };
}

/**
 * Where this host's kernel should pass packets; null if there is no host to pass them to.
 *
 * @param macs has the hosts that this host can forward to, and that are not gone
 */
export function nextHopsOf(
  { others, onward = [], previous }: RingPosition,
  macs: ReadonlyMap<NodeId, string>,
): NextHops | null {
  const macsOf = (ids: readonly NodeId[]): string[] => ids.flatMap((id) => macs.get(id) ?? []);
  const [next] = macsOf(others);
  if (next === undefined) return null;
  const later = macsOf(onward).slice(1);
  const [mac = next] = macsOf(previous?.behind ?? []);
  return {
    next,
    ...(later.length > 0 && { later }),
    ...(previous !== undefined && mac !== next && { early: { mac, maxHops: previous.hops } }),
  };
}
