/**
 * Remembers why the leader took each Service VIP from its holder, so that the event that reports
 * the move can give a reason, such as "n1 is drained". To take a VIP away is to *revoke* it. The
 * reasons are kept only in the leader's memory.
 */
import type { NodeId } from '../../raft/types.ts';
import { rankSubject } from '../route-rank.ts';
import { probeFailureOf, probeReason } from '../state/probes.ts';
import {
  type Allocation,
  type ForwardingFault,
  isEligible,
  noServices,
} from '../state/services.ts';
import { type ClusterState, memberById } from '../state/state.ts';
import { allVips, type Host } from './host.ts';

const faults: Readonly<Record<ForwardingFault, string>> = {
  'proxy-not-synced': 'has a service proxy that has not synchronized',
  'proxy-failing': 'has a service proxy that is failing',
  'node-not-ready': 'has a Node that is not ready',
};

export class MoveReasons {
  readonly #reasons = new Map<string, string>();

  /** Why the VIP was last revoked; undefined if this member has never revoked it as the leader. */
  of(address: string): string | undefined {
    return this.#reasons.get(address);
  }

  /** Records the reasons for VIPs that must leave their holder, because it is down or unfit. */
  noteNeeded(
    state: ClusterState,
    addresses: readonly string[],
    hosts: ReadonlyMap<NodeId, Host>,
  ): void {
    this.#note(state, addresses, (vip, id) => {
      const name = memberById(state, id)?.name;
      if (name === undefined) return 'its holder is no longer a member';
      const failure = probeFailureOf(state.services ?? noServices, id, vip);
      const host = hosts.get(id);
      if (host === undefined) return `${name} is unreachable`;
      const obstacle = obstacleOf(state, vip, id, host);
      if (obstacle !== null) return `${name} ${obstacle}`;
      if (failure !== undefined) return `${name} fails the Service probe (${probeReason(failure)})`;
      const follows = vip.egress?.follows;
      if (follows !== undefined && state.services?.assignments.get(follows)?.owner !== id)
        return `it follows ${follows}, for egress`;
      return `${name} ${weaknessOf(state, vip, host)}`;
    });
  }

  /**
   * Records the reasons for VIPs that automatic rebalancing moves.
   *
   * @param targets by address, the member that each VIP is going to
   */
  noteOptional(
    state: ClusterState,
    addresses: readonly string[],
    targets: ReadonlyMap<string, NodeId>,
  ): void {
    this.#note(state, addresses, ({ address, nodeScores = [] }, from) => {
      const scoreOf = (id?: NodeId): number => nodeScores.find((it) => it.id === id)?.score ?? 0;
      const isPreferred = scoreOf(targets.get(address)) > scoreOf(from);
      return isPreferred ? 'the pool prefers another Node' : 'automatic rebalancing';
    });
  }

  noteRequested(state: ClusterState, addresses: readonly string[]): void {
    this.#note(state, addresses, () => '`holdfast service rebalance` was run');
  }

  #note(
    { services = noServices }: ClusterState,
    addresses: readonly string[],
    reasonOf: (vip: Allocation, owner: NodeId) => string,
  ): void {
    const { allocations, assignments } = services;
    for (const address of addresses) {
      const [vip, owner] = [allocations.get(address), assignments.get(address)?.owner];
      if (vip !== undefined && owner !== undefined)
        this.#reasons.set(address, reasonOf(vip, owner));
    }
    if (this.#reasons.size <= allocations.size) return;
    for (const address of this.#reasons.keys()) {
      if (!allocations.has(address)) this.#reasons.delete(address);
    }
  }
}

/** Why a live member cannot hold the VIP at all, in words that follow its name; null if it can. */
function obstacleOf(state: ClusterState, vip: Allocation, id: NodeId, host: Host): string | null {
  const { nodeIds } = state.services ?? noServices;
  const { refuses } = host;
  if (memberById(state, id)?.draining) return 'is drained';
  if (refuses.has(allVips)) return 'is stopping, or cannot hold Service VIPs';
  if (refuses.has(vip.pool) || refuses.has(vip.address)) return 'cannot hold it (see its status)';
  if (vip.selectedMembers?.includes(id) === false) return "does not match the pool's nodeSelectors";
  if (!isEligible(id, vip)) return 'has no ready endpoint';
  return nodeIds.length > 0 && !nodeIds.includes(id) ? 'is not a Kubernetes node' : null;
}

/** Why a member loses a VIP that it could still hold, in words that follow the member's name. */
function weaknessOf({ spec }: ClusterState, { address, pool }: Allocation, host: Host): string {
  if (host.unserved.has(address)) return 'has a service proxy without the local endpoint';
  if (host.fault !== null) return faults[host.fault];
  if (host.routeRanks?.get(rankSubject(pool, address))?.asHolder) {
    const hasGateway = spec.pools?.some(({ name, gateway }) => name === pool && gateway);
    return hasGateway ? "gets no answer from the pool's gateway" : 'has lost a BGP session';
  }
  return host.isCordoned ? 'is cordoned' : 'is labeled exclude-from-external-load-balancers';
}
