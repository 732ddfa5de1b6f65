/**
 * Handles `holdfast service rebalance` on the leader. Each request starts one batch of moves, and
 * the command repeats the request until no move is left. The leader keeps no state between two
 * requests.
 */
import type { NodeId } from '../../raft/types.ts';
import type { ClusterNode } from '../node/node.ts';
import type { ServiceMoves } from '../operations.ts';
import { noServices } from '../state/services.ts';
import { memberName } from '../state/state.ts';
import type { Grantor } from './grantor.ts';
import { MAX_PLANNED_MOVES } from './placement.ts';
import { rebalancingMoves } from './rebalancing.ts';

/**
 * Returns all moves that would even out the VIPs, and revokes the VIPs of the first batch from
 * their holders. The leader's next placement then gives those VIPs new holders. The reply is
 * `isBusy` while any VIP is still moving, or the leader has not heard from every live member yet.
 */
export async function rebalanceServices(
  node: Pick<ClusterNode, 'view' | 'propose'>,
  grantor: Pick<Grantor, 'hosts' | 'planned' | 'reasons'>,
  dryRun: boolean,
): Promise<ServiceMoves> {
  const view = node.view();
  const { services = noServices } = view.state;
  if (services.allocations.size === 0) return { isBusy: false, moves: [] };
  const hosts = grantor.hosts(view);
  if (
    hosts === null ||
    [...hosts.values()].some(({ stability }) => stability === 'unconfirmed') ||
    [...services.assignments.values()].some(({ revoked }) => revoked)
  ) {
    return { isBusy: true, moves: [] };
  }
  const moves = rebalancingMoves(services, hosts);
  if (!dryRun && moves.length > 0) {
    const revoke = moves.slice(0, MAX_PLANNED_MOVES).map(({ address }) => address);
    const planned = grantor.planned(view.state, revoke, hosts);
    grantor.reasons.noteRequested(view.state, revoke);
    await node.propose({ type: 'place-vips', revoke, assign: [], grantMs: null, ...planned });
  }
  const nameOf = (id: NodeId): string => memberName(view.state, id);
  return {
    isBusy: false,
    moves: moves.map(({ address, from, to }) => ({ address, from: nameOf(from), to: nameOf(to) })),
  };
}
