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
  /** The index in `formers` of a record that is not in the log (unrecorded.ts), or -1. */
  readonly unrecordedAt: number;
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
  const { selfId, owner, formers, hasAdopted, unrecordedAt } = facts;
  const isHolding = hasAdopted && formers.includes(selfId);
  const ids = orderOf(facts, [isHolding ? selfId : null, owner, ...formers]);
  const at = ids.indexOf(selfId);
  if (at < 0 || ids.length < 2) return null;
  const others = [...ids.slice(at + 1), ...ids.slice(0, at)];
  const position = { others, isLast: at === ids.length - 1 };
  const isAdopter = formers[unrecordedAt] === selfId;
  if (!isAdopter && ids.length < 3) return position;
  const before = previousOrder(facts);
  const wasAt = before.indexOf(selfId);
  const isOvertaken = !isHolding && wasAt >= 0 && wasAt < before.indexOf(owner ?? '');
  const followsSender = isAdopter || (owner === selfId && wasAt >= 0);
  return {
    ...position,
    ...(followsSender && { onward: others.slice(0, ids.length - at) }),
    ...(isOvertaken && { previous: { hops: wasAt, behind: before.slice(wasAt + 1) } }),
  };
}

function orderOf(
  { owner, isOwnerLost }: RingFacts,
  hosts: readonly (NodeId | null)[],
): readonly NodeId[] {
  const ids: NodeId[] = [];
  for (const id of hosts) {
    const isLeftOut = id === null || ids.includes(id) || (isOwnerLost && id === owner);
    if (!isLeftOut && ids.length < MAX_FORMER_OWNERS) ids.push(id);
  }
  return ids;
}

/**
 * The ring before the VIP returned to its owner, whose record has kept its place. Empty unless the
 * owner was in the middle of that ring.
 */
function previousOrder(facts: RingFacts): readonly NodeId[] {
  const { selfId, owner, formers, unrecordedAt } = facts;
  // An adopter was ahead of the owner, although no record says so.
  const wasAhead = unrecordedAt === 0 && formers[0] === selfId;
  const before = orderOf(facts, wasAhead ? [selfId, owner, ...formers] : formers);
  const ownerAt = before.indexOf(owner ?? '');
  // The owner may not know of an unrecorded host, and then takes itself for the last one.
  const isRecorded = (id: NodeId): boolean => formers.lastIndexOf(id) !== unrecordedAt;
  return ownerAt > 0 && before.slice(ownerAt + 1).some(isRecorded) ? before : [];
}

/**
 * Where this host's kernel should pass packets; null if there is no host to pass them to.
 *
 * @param macs has the hosts that this host can forward to, and that are not gone
 */
export function nextHopsOf(
  { others, onward = [], previous }: Omit<RingPosition, 'isLast'>,
  macs: ReadonlyMap<NodeId, string>,
): NextHops | null {
  const macsOf = (ids: readonly NodeId[]): string[] =>
    ids.map((id) => macs.get(id)).filter((mac) => mac !== undefined);
  const [next] = macsOf(others);
  if (next === undefined) return null;
  if (onward.length === 0 && previous === undefined) return { next };
  const later = macsOf(onward).slice(1);
  const [mac = next] = macsOf(previous?.behind ?? []);
  return {
    next,
    ...(later.length > 0 && { later }),
    ...(previous !== undefined && mac !== next && { early: { mac, maxHops: previous.hops } }),
  };
}

/** `a` is undefined while the kernel has not been given any next hops. */
export function areSameHops(a: NextHops | null | undefined, b: NextHops | null): boolean {
  if (a == null || b === null) return a === b;
  const isSameEarly = a.early?.mac === b.early?.mac && a.early?.maxHops === b.early?.maxHops;
  return a.next === b.next && a.later?.join() === b.later?.join() && isSameEarly;
}
