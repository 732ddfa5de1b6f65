/**
 * Decides when a *preferred* host, one with a higher priority than the leader's, gets the
 * leadership and the VIP back. A move can break connections, so a host that keeps failing must not
 * get them back at once. The host must first stay eligible, under one and the same leader, for a
 * waiting time called the *hold-down*.
 *
 * A host's time as leader is its *tenure*. Each short tenure in a row doubles the host's hold-down.
 * Every node counts these short tenures, because any node may be the next leader. A restart of the
 * agent resets its counts.
 */
import type { Millis } from '../../base/clock.ts';
import type { RaftStatus } from '../../raft/rawnode.ts';
import type { NodeId, RouteRank, Term } from '../../raft/types.ts';
import { isNoWorse } from '../route-rank.ts';
import { type ClusterState, memberById } from '../state/state.ts';
import { ableToLead, isImpaired, isLevel } from './promotion.ts';

export interface HoldDown {
  readonly holdMs: Millis;
  /** The longest hold-down that the doubling can reach. */
  readonly maxHoldMs: Millis;
}

export const defaultHoldDown: HoldDown = { holdMs: 30_000, maxHoldMs: 3_600_000 };

/**
 * A tenure counts as short unless it lasts this many times `holdMs`, the initial hold-down. After a
 * longer tenure, the host's hold-down returns to `holdMs`.
 */
const STEADY_HOLDS = 20;

interface Tenure {
  readonly leader: NodeId;
  readonly term: Term;
  readonly since: Millis;
  /** When it was first seen to have ended; null while it lasts. */
  endedAt: Millis | null;
}

export class Preference {
  readonly #holdDown: HoldDown;
  #tenure: Tenure | null = null;
  /** The number of consecutive short tenures of each member. */
  readonly #short = new Map<NodeId, number>();
  /** Since when each preferred peer has been eligible in `#term`. */
  #ableSince: ReadonlyMap<NodeId, Millis> = new Map();
  #term: Term = 0;

  constructor(holdDown: HoldDown) {
    this.#holdDown = holdDown;
  }

  /** Records the known leader at `now`. */
  saw(leader: NodeId | null, term: Term, now: Millis): void {
    const tenure = this.#tenure;
    const continues = tenure !== null && leader === tenure.leader && term === tenure.term;
    if (tenure !== null) tenure.endedAt = continues ? null : (tenure.endedAt ?? now);
    if (leader === null || continues) return;
    if (tenure !== null) this.#countTenure(tenure, now);
    this.#tenure = { leader, term, since: now, endedAt: null };
  }

  /** The member to hand over to now; null to remain leader. */
  successor(
    status: RaftStatus,
    state: ClusterState,
    now: Millis,
    ownRank?: RouteRank,
  ): NodeId | null {
    this.#forgetRemoved(state);
    const before = status.term === this.#term ? this.#ableSince : new Map<NodeId, Millis>();
    const able = new Map<NodeId, Millis>();
    const own = memberById(state, status.id)?.priority ?? 0;
    let best: { readonly id: NodeId; readonly priority: number } | null = null;
    for (const peer of status.peers) {
      const priority = memberById(state, peer.id)?.priority ?? 0;
      const isAble = ableToLead(peer, status, state) && isLevel(peer, status);
      if (!isAble || isImpaired(peer) || priority <= own) continue;
      if (!isNoWorse(peer.eligibility?.routeRank, ownRank)) continue;
      const since = before.get(peer.id) ?? now;
      able.set(peer.id, since);
      if (now - since < this.holdMs(peer.id)) continue;
      if (best === null || priority > best.priority) best = { id: peer.id, priority };
    }
    this.#term = status.term;
    this.#ableSince = able;
    return status.pendingConfChange || status.transferTarget !== null ? null : (best?.id ?? null);
  }

  /** The transfer failed, so the hold-down of `id` starts again. */
  refused(id: NodeId): void {
    this.#ableSince = new Map([...this.#ableSince].filter(([each]) => each !== id));
  }

  /** How long `id` must be eligible before it gets leadership back. */
  holdMs(id: NodeId): Millis {
    const { holdMs, maxHoldMs } = this.#holdDown;
    return Math.min(holdMs * 2 ** (this.#short.get(id) ?? 0), maxHoldMs);
  }

  #countTenure({ leader, since, endedAt }: Tenure, now: Millis): void {
    const steady = (endedAt ?? now) - since >= STEADY_HOLDS * this.#holdDown.holdMs;
    if (steady) this.#short.delete(leader);
    else this.#short.set(leader, (this.#short.get(leader) ?? 0) + 1);
  }

  #forgetRemoved(state: ClusterState): void {
    for (const id of this.#short.keys()) {
      if (memberById(state, id) === undefined) this.#short.delete(id);
    }
  }
}
