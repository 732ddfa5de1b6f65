import type { NodeId } from '../../raft/types.ts';
import { FRESH_MOVE_MS, recentOwners } from '../state/former-owners.ts';
import type { ServiceState } from '../state/services.ts';
import { Candidates, isSeamless, ownerOf, scoreOf } from './candidates.ts';
import type { Host } from './host.ts';
import { MAX_PLANNED_MOVES } from './placement.ts';

export interface Move {
  readonly address: string;
  readonly from: NodeId;
  readonly to: NodeId;
}

/** The moves that would spread the VIPs evenly over the best members that forward. */
export function rebalancingMoves(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
): readonly Move[] {
  const candidates = new Candidates(services, hosts);
  const moves: Move[] = [];
  for (const allocation of services.allocations.values()) {
    const [from, to] = [ownerOf(services, allocation), candidates.best(allocation)];
    if (from === null || to === null || !candidates.improves(from, to, allocation)) continue;
    candidates.add(from, -candidates.size(allocation));
    candidates.add(to, candidates.size(allocation));
    moves.push({ address: allocation.address, from, to });
  }
  return moves;
}

/**
 * The moves that the leader makes by itself: to a preferred Node, and, once all members are steady,
 * those that improve the balance without interrupting any traffic.
 */
export function automaticMoves(
  services: ServiceState,
  hosts: ReadonlyMap<NodeId, Host>,
  nowWallMs: number,
): readonly Move[] {
  const steady = new Map([...hosts].filter(([, { stability }]) => stability === 'steady'));
  const candidates = new Candidates(services, steady);
  const isSettled = steady.size === hosts.size;
  const moves: Move[] = [];
  for (const vip of services.allocations.values()) {
    const { address } = vip;
    const from = ownerOf(services, vip);
    if (from === null || !steady.has(from) || moves.length >= MAX_PLANNED_MOVES) continue;
    const mayBalance =
      isSettled && isSeamless(vip, hosts.get(from)) && candidates.isOverloaded(from);
    const mayPrefer = vip.nodeScores?.some(({ score }) => score > scoreOf(from, vip));
    if (!mayBalance && !mayPrefer) continue;
    const movedAt = services.formerOwners?.get(address)?.[0]?.releasedWallMs;
    if (movedAt !== undefined && Math.abs(nowWallMs - movedAt) < FRESH_MOVE_MS) continue;
    const formers = recentOwners(services, address, nowWallMs).filter((id) => id !== from);
    const choices = [formers, []].flatMap((preferred) => [
      ...(mayPrefer ? [candidates.best(vip, preferred)] : []),
      candidates.bestSuccessor(from, vip, preferred),
    ]);
    const to = choices.find((id) => {
      if (id === null || !candidates.improves(from, id, vip)) return false;
      // A longer handover ring would depend on the agent of the host in its middle.
      const keepsRing = formers.length === 0 || formers.includes(id);
      const keepsClients = keepsRing && candidates.inherits(from, id, vip);
      return (mayBalance && keepsClients) || scoreOf(id, vip) > scoreOf(from, vip);
    });
    if (to == null) continue;
    candidates.add(from, -1);
    candidates.add(to, 1);
    moves.push({ address, from, to });
  }
  return moves;
}
