/**
 * Members normally learn from the Raft log that a Service VIP has moved. A full disk stops the log,
 * while heartbeats go on. The leader then adds a *notice* to its heartbeats (rules K6 and K7 in
 * docs/design/without-quorum.md):
 *
 * - `stalled`: the leader cannot commit a move. If the holder n1 dies now, the leader cannot
 *   replace n1. The notice tells the other members to take over n1's VIPs by themselves, as they do
 *   without a quorum.
 * - `behind`: one member, n2, cannot apply the log, and so does not know that its VIPs have moved.
 *   On a link, n2 would hear the new holder and give way, but a routed VIP gives no such signal.
 *   The notice lists the VIPs that n2 may keep, and n2 withdraws its other routes.
 */
import { type GrantNotice, MAX_REFUSALS } from '../../raft/message.ts';
import type { Millis, NodeId } from '../../raft/types.ts';
import { isEligible, noServices } from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';

/** The leader is stalled once a move has waited this long to be committed. */
const STALLED_AFTER_MS: Millis = 1_000;
/**
 * A member gets the notice `behind` once it has failed to apply the log for this long. A member
 * that has only been disconnected catches up sooner, and so gets no notice.
 */
const BEHIND_AFTER_MS: Millis = 2_000;

/**
 * A member that has not applied the log. `since` is when the leader first noticed that. `cached` is
 * the member's last notice, which is reused until the cluster state changes.
 */
interface Lag {
  readonly since: Millis;
  cached?: { readonly state: ClusterState; readonly notice: GrantNotice };
}

/** Decides which notice each member gets. Pure. The leader creates one instance for each term. */
export class Notices {
  readonly #lags = new Map<NodeId, Lag>();
  #pendingSince: Millis | null = null;

  /**
   * Call when the leader proposes a move, and again when no move waits any longer.
   *
   * @param isPending whether a move waits to be committed
   */
  notePlacement(isPending: boolean, now: Millis): void {
    this.#pendingSince = isPending ? (this.#pendingSince ?? now) : null;
  }

  /**
   * Call for each of a member's requests for a grant.
   *
   * @param isBehind whether the member gets no grant because it has not applied the log
   */
  noteMember(id: NodeId, isBehind: boolean, now: Millis): void {
    if (!isBehind) this.#lags.delete(id);
    else if (!this.#lags.has(id)) this.#lags.set(id, { since: now });
  }

  noticeFor(id: NodeId, stateOf: () => ClusterState, now: Millis): GrantNotice | undefined {
    if (now - (this.#pendingSince ?? now) >= STALLED_AFTER_MS) return { kind: 'stalled', keep: [] };
    const lag = this.#lags.get(id);
    if (lag === undefined || now - lag.since < BEHIND_AFTER_MS) return undefined;
    const state = stateOf();
    if (lag.cached?.state !== state) {
      lag.cached = { state, notice: { kind: 'behind', keep: irreplaceable(id, state) } };
    }
    return lag.cached.notice;
  }
}

/**
 * The VIPs that a member that is behind may keep: those that it is allowed to hold, and that are
 * not assigned to another member.
 */
function irreplaceable(id: NodeId, { services = noServices }: ClusterState): readonly string[] {
  return [...services.allocations.values()]
    .filter((vip) => (services.assignments.get(vip.address)?.owner ?? id) === id)
    .filter((vip) => isEligible(id, vip))
    .slice(0, MAX_REFUSALS)
    .map(({ address }) => address);
}
