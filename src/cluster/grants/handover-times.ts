/** Which former owners the leader keeps in their handover rings, and which it takes out. Pure. */
import type { NodeId } from '../../raft/types.ts';
import { ENDED_WALL_MS, needsRenewal, type Renewal, recentOwners } from '../state/former-owners.ts';
import { lacksReadyNode } from '../state/ready-nodes.ts';
import { noServices, type PlaceVips } from '../state/services.ts';
import { type ClusterState, clusterSupports } from '../state/state.ts';
import type { Host } from './host.ts';

/**
 * The part of a command that ends handovers or, if none is to end, extends those of the former
 * owners that still have connections.
 *
 * @param hasFailed whether a member's agent has been absent for a while, without having stopped
 */
export function handoverTimes(
  state: ClusterState,
  hosts: ReadonlyMap<NodeId, Host>,
  hasFailed: (id: NodeId) => boolean,
  nowWallMs: number,
): Pick<PlaceVips, 'renewed'> {
  const { formerOwners } = state.services ?? noServices;
  if (formerOwners === undefined || !clusterSupports(state, 'handover-renewal')) return {};
  const reported = (listOf: (host: Host) => readonly string[] | undefined): Renewal[] =>
    [...hosts].flatMap(([id, host]) => listOf(host)?.map((address) => ({ address, id })) ?? []);
  const hung = state.members
    .filter(({ id }) => hasFailed(id) && lacksReadyNode(state, id))
    .flatMap(({ id }) => [...formerOwners.keys()].map((address) => ({ address, id })));
  // Other service proxies keep their connections where the member cannot see them.
  const unused = reported(({ vips, usesConntrack }) => (usesConntrack ? vips?.unused : []));
  const ended = [...hung, ...unused].filter(({ address, id }) =>
    recentOwners(state.services, address, nowWallMs).includes(id),
  );
  if (ended.length > 0) return { renewed: { owners: ended, nowWallMs: ENDED_WALL_MS } };
  const owners = reported(({ vips }) => vips?.connected).filter((it) =>
    needsRenewal(formerOwners, it, nowWallMs),
  );
  return owners.length > 0 ? { renewed: { owners, nowWallMs } } : {};
}
