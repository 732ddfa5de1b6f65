/**
 * Computes the *ring* of a Service VIP: the hosts that may have connections to the VIP, in the
 * order in which a packet visits them. handover.ts explains what the ring is for. Pure.
 *
 * After the VIP has moved from n1 to n2 and then to n3, the ring is n3, n2, n1. It begins with the
 * *owner*, the member that the log assigns the VIP to, and continues with the *former owners*. If
 * n4 then *adopts* the VIP, that is, takes it over without a leader, clients send their packets to
 * n4. So n4 puts itself first: n4, n3, n2, n1.
 *
 * Two hosts can take each other for their next hop. If the VIP returns from n3 to n2, the ring
 * becomes n2, n3, n1, but n3 passes packets to n2 until it has read the log. And an adopter's place
 * is in no log, so the disagreement about it can last. Packets would circle between the two hosts,
 * and never reach n1. So a host whose place is in doubt has a *second hop*, for the packets that
 * come from its next hop. reordering.ts has the rules for the first seconds after such a change.
 */
import { type FormerOwner, MAX_FORMER_OWNERS } from '../../cluster/state/former-owners.ts';
import type { Millis, NodeId } from '../../raft/types.ts';
import type { HopException, NextHops } from '../../vip/responder.ts';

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
  /** The index in `formers` of a record that is not in the log, or -1. */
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
  /** The whole ring, beginning with the holder. */
  readonly order: readonly NodeId[];
  /** The host for a packet that comes from the first of `others`. */
  readonly second: NodeId | undefined;
}

/**
 * The log's former owners, plus a member that has served the VIP without a record in the log. If
 * that member is this host, it comes first. Another member goes behind the owners that released the
 * VIP after the member was noticed. The member does not know of those owners, so if it came ahead
 * of them, it would not pass their packets on.
 */
export function withUnrecorded(
  recorded: readonly FormerOwner[],
  unrecorded: FormerOwner | undefined,
  selfId: NodeId,
): readonly FormerOwner[] {
  if (unrecorded === undefined) return recorded;
  if (unrecorded.id === selfId) return [unrecorded, ...recorded];
  const at = recorded.findLastIndex((it) => it.releasedWallMs > unrecorded.releasedWallMs);
  return recorded.toSpliced(at + 1, 0, unrecorded);
}

/** This host's position in the ring; null if the host is not in the ring, or is alone in it. */
export function ringOf(facts: RingFacts): RingPosition | null {
  const { selfId, owner, isOwnerLost, formers, hasAdopted } = facts;
  const adopter = hasAdopted && formers.includes(selfId) ? [selfId] : [];
  const order = [...new Set([...adopter, ...(owner === null ? [] : [owner]), ...formers])]
    .filter((id) => !(isOwnerLost && id === owner))
    .slice(0, MAX_FORMER_OWNERS);
  const at = order.indexOf(selfId);
  if (at < 0 || order.length < 2) return null;
  return {
    others: [...order.slice(at + 1), ...order.slice(0, at)],
    isLast: at === order.length - 1,
    order,
    second: secondHopOf(facts, order),
  };
}

/** The host to which the next hop would pass a packet by the log alone, if not to this host. */
function secondHopOf(facts: RingFacts, order: readonly NodeId[]): NodeId | undefined {
  const { selfId, owner, formers, unrecordedAt } = facts;
  const [next, ...behind] = order.slice(order.indexOf(selfId) + 1);
  if (next === undefined) return undefined;
  const recorded = formers.filter((_, at) => at !== unrecordedAt);
  const hasLeftMiddle = owner === selfId && recorded.slice(1, -1).includes(selfId);
  const unrecorded = formers[unrecordedAt];
  if (!hasLeftMiddle && unrecorded !== selfId && unrecorded !== next) return undefined;
  const holder = order[0] === selfId ? undefined : order[0];
  return recorded.find((id) => behind.includes(id)) ?? holder;
}

/**
 * Where this host's kernel should pass packets; null if there is no host to pass them to.
 *
 * @param macs has the hosts that this host can forward to, and that are not gone
 */
export function nextHopsOf(
  { others, second }: Pick<RingPosition, 'others' | 'second'>,
  macs: ReadonlyMap<NodeId, string>,
  exception?: HopException<NodeId>,
): NextHops | null {
  const nextId = others.find((id) => macs.has(id));
  const next = macs.get(nextId ?? '');
  if (next === undefined) return null;
  const secondMac = nextId === others[0] ? macs.get(second ?? '') : undefined;
  const hops = { next, ...(secondMac && { second: secondMac }) };
  // While a host is skipped, a packet that seems to have missed a host may be at the ring's end.
  if (exception === undefined || !others.every((id) => macs.has(id))) return hops;
  const { from } = exception;
  const host = from && macs.get(from.host);
  const to = exception.to === null ? null : macs.get(exception.to);
  // A host that the exception names may have left the ring since.
  if (to === undefined || (from && host === undefined)) return hops;
  return {
    ...hops,
    exception: { ...exception, ...(from && host && { from: { ...from, host } }), to },
  };
}

/** `a` is undefined while the kernel has not been given any next hops. */
export function areSameHops(a: NextHops | null | undefined, b: NextHops | null): boolean {
  if (a == null || b === null) return a === b;
  const isSameException = JSON.stringify(a.exception) === JSON.stringify(b.exception);
  return a.next === b.next && a.second === b.second && isSameException;
}
