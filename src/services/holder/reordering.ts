/**
 * Keeps packets from skipping a host while the order of a ring changes (ring.ts).
 *
 * A move to a new host, or to the last one, only puts that host in front. A move to a host in the
 * middle also changes the next hop of the host before it. The members do not learn of the move at
 * the same moment, and clients still send to the previous holder. A packet could then reach the
 * last host too early, and that host resets what it does not know. So each host concerned makes one
 * *exception* for a few seconds:
 *
 * - From n3, n2, n1 to n2, n3, n1: n3 goes on passing its clients' packets to n2. Its second hop
 *   leads them on to n1. If n2 sends them back instead, n3 passes them to n1 itself.
 * - From n4, n3, n2, n1 to n2, n4, n3, n1: such a detour could take more hops than a packet has. So
 *   n3 drops the packets that have entered at n4, and n2 drops those that come back from n3. TCP
 *   sends them again, and by then the members agree and the client knows the new holder.
 * - An adopter that yields drops its clients' packets, because its ring may have a fifth host. When
 *   the VIP later returns to a former owner, the adopter does not know which hosts are ahead of it.
 *   So it passes on only the packets that have come from the new holder through the previous one.
 * - An owner has noticed an adopter, and is failed over. Its backdated record puts the adopter
 *   ahead of it, before any new holder is known. So it drops its clients' packets too.
 */

import { SILENCE_GRACE_MS } from '../../base/silence.ts';
import { MAX_FORMER_OWNERS } from '../../cluster/state/former-owners.ts';
import type { Millis, NodeId } from '../../raft/types.ts';
import type { HopException } from '../../vip/responder.ts';
import { type RingPosition, ROUTER_LAG_MS } from './ring.ts';

type RingException = Omit<HopException<NodeId>, 'until'>;

export interface ChangeFacts {
  /** Whether this host has adopted the VIP, now or earlier, and has no record of that. */
  readonly isAdopter: boolean;
  /** Whether the VIP is between two owners, and this host does not hold it. */
  readonly isRevoked: boolean;
}

/** A packet that has made more hops is not passed on anyway. */
const ANY_HOPS = MAX_FORMER_OWNERS - 1;
/**
 * How long an exception outlasts a pause of the previous holder. A client that has waited through a
 * pause of 5 s retransmits at 6.2 s, and the exception must have ended by then.
 */
const AFTER_PAUSE_MS: Millis = 500;
const LONGEST_EXCEPTION_MS: Millis = SILENCE_GRACE_MS + AFTER_PAUSE_MS;

/**
 * Invariants:
 *
 * - An exception begins only when another host becomes the first, and replaces the previous one.
 * - It ends for good `ROUTER_LAG_MS` after that, or as soon as the previous holder is skipped.
 * - A paused machine that resumes passes its queued packets on before it has read the log. So the
 *   exception outlasts the previous holder's silence, up to `LONGEST_EXCEPTION_MS` in all.
 * - The kernel is told the end too, so an agent that hangs or is killed prolongs no drop beyond
 *   these limits.
 */
export class Reordering {
  readonly #selfId: NodeId;
  /** The ring's first host, and the order that the next change is compared with. */
  #first: NodeId = '';
  #order: readonly NodeId[] = [];
  /** The previous holder. */
  #previous: NodeId = '';
  #exception: RingException | undefined;
  #beganAt: Millis = 0;
  #endsAt: Millis = 0;

  constructor(selfId: NodeId) {
    this.#selfId = selfId;
  }

  /** Call whenever the ring is computed. */
  follow(position: RingPosition, facts: ChangeFacts, now: Millis): void {
    const [first = ''] = position.order;
    const before = this.#order;
    // Between two owners, an adopter's own record puts it first, wherever packets really enter.
    if (!(facts.isAdopter && facts.isRevoked)) this.#order = position.order;
    if (first === this.#first) return;
    this.#first = first;
    const isFirst = first === this.#selfId;
    this.#previous = (isFirst ? position.others[0] : before[0]) ?? '';
    this.#exception = isFirst ? holderException(position) : this.#overtaken(before, facts);
    this.#beganAt = now;
    this.#endsAt = now + ROUTER_LAG_MS;
  }

  /** Call at least once a second. */
  exceptionAt(
    now: Millis,
    stateOf: (id: NodeId) => 'answering' | 'silent' | 'skipped',
  ): HopException<NodeId> | undefined {
    if (this.#exception === undefined) return undefined;
    const state = this.#previous === this.#selfId ? 'answering' : stateOf(this.#previous);
    const latestEnd = this.#beganAt + LONGEST_EXCEPTION_MS;
    if (state === 'silent')
      this.#endsAt = Math.max(this.#endsAt, Math.min(now + AFTER_PAUSE_MS, latestEnd));
    if (now >= this.#endsAt || state === 'skipped') {
      this.#exception = undefined;
      return undefined;
    }
    // During a silence, the kernel is given the latest end, so that a late round leaves no gap. A
    // detour always has that end: it loses no packet, and must outlast a pause of this host.
    const mayBeExtended = state === 'silent' || this.#exception.to !== null;
    return { ...this.#exception, until: mayBeExtended ? latestEnd : this.#endsAt };
  }

  /** The exception of a host that is not the new holder. */
  #overtaken(before: readonly NodeId[], facts: ChangeFacts): RingException | undefined {
    const { isAdopter, isRevoked } = facts;
    const holder = this.#first;
    if (before.indexOf(holder) < 1) return undefined;
    const wasAt = before.indexOf(this.#selfId);
    const from = { host: this.#previous, maxHops: 1 };
    if (isAdopter && wasAt > 0) return { from, maxHops: ANY_HOPS, to: null };
    if (before[wasAt + 1] !== holder || before.at(-1) === holder) return undefined;
    return wasAt > 0
      ? { from, to: null }
      : { maxHops: 0, to: isAdopter || isRevoked ? null : holder };
  }
}

function holderException({ order, second }: RingPosition): RingException | undefined {
  if (second === undefined || order.length < MAX_FORMER_OWNERS) return undefined;
  return { from: { host: second, maxHops: ANY_HOPS }, to: null };
}
