/**
 * Tracks, for one term, the members whose kernel may still serve sole VIPs although their agent
 * does not. `status` must not call those VIPs unserved. Pure.
 */
import type { Millis, NodeId } from '../../raft/types.ts';
import { noServices } from '../state/services.ts';
import { SOLE_MS, soleHolders } from '../state/sole-vips.ts';
import { type ClusterState, clusterSupports } from '../state/state.ts';
import { allVips, type Host, responderFailed } from './host.ts';

export class Unattended {
  /** When each member was first seen without a working agent. */
  #since = new Map<NodeId, Millis>();
  #expiresAt = Number.POSITIVE_INFINITY;

  /** Whether the time of a member has run out since the last call of {@link ids}. */
  isDue(now: Millis): boolean {
    return now >= this.#expiresAt;
  }

  /** To be called before each placement, which may revoke the VIPs. */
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
    if (recent.length === 0 || !clusterSupports(state, 'unattended-vips')) return [];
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
