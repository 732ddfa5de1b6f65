/**
 * Tracks the members whose kernel may still serve VIPs although their agent is down. Pure. The
 * leader creates one instance for each term.
 *
 * A VIP of a `keep` pool is *sole* if only one member can hold it, as when a `Local` Service has
 * its only pod on n1. When n1's agent stops, n1's kernel goes on answering for that VIP for up to
 * 10 min. The leader records n1 as *unattended* for that time, so that `status` does not report the
 * VIP as down while its clients are served.
 */
import type { Millis, NodeId } from '../../raft/types.ts';
import { noServices } from '../state/services.ts';
import { SOLE_MS, soleHolders } from '../state/sole-vips.ts';
import type { ClusterState } from '../state/state.ts';
import { allVips, type Host, responderFailed } from './host.ts';

export class Unattended {
  /**
   * By member, when the leader first found its agent stopping or absent. Rebuilt by {@link ids}.
   */
  #since = new Map<NodeId, Millis>();
  /**
   * When the next absent member's kernel stops serving its sole VIPs, 10 min after the leader first
   * found that member absent. Set by {@link ids}.
   */
  #expiresAt = Number.POSITIVE_INFINITY;

  /**
   * Whether an absent member has reached the 10 min limit for sole VIPs since the last call of
   * {@link ids}, so that the list of unattended members must be computed again.
   */
  isDue(now: Millis): boolean {
    return now >= this.#expiresAt;
  }

  /**
   * Returns the unattended members. Call this before the leader takes an absent member's VIPs away,
   * because a member is first recognized by the sole VIP that is still assigned to it.
   */
  ids(state: ClusterState, hosts: ReadonlyMap<NodeId, Host>, now: Millis): NodeId[] {
    const { allocations, assignments, forwarding } = state.services ?? noServices;
    const recorded = forwarding?.unattendedIds ?? [];
    const absent = state.members.flatMap(({ id }) => {
      const host = hosts.get(id);
      if (host?.refuses.has(responderFailed)) return [];
      const isStarting = host?.stability === 'unconfirmed' && recorded.includes(id);
      return host === undefined || host.refuses.has(allVips) || isStarting ? id : [];
    });
    this.#since = new Map(absent.map((id) => [id, this.#since.get(id) ?? now]));
    const recent = absent.filter((id) => now - (this.#since.get(id) ?? now) < SOLE_MS);
    this.#expiresAt = Math.min(...recent.map((id) => this.#since.get(id) ?? now)) + SOLE_MS;
    if (recent.length === 0) return [];
    const holderOf = soleHolders(state);
    const owners = new Set<NodeId>();
    allocations.forEach((vip, address) => {
      const id = holderOf(vip);
      if (id !== null && (recorded.includes(id) || assignments.get(address)?.owner === id))
        owners.add(id);
    });
    return recent.filter((id) => owners.has(id));
  }
}
