/** Foresees which Service VIPs a drain leaves in place, so that the command names them. Pure. */
import type { NodeId } from '../../raft/types.ts';
import type { KeptVip } from '../operations.ts';
import { noServices } from '../state/services.ts';
import type { ClusterState } from '../state/state.ts';
import { Candidates, ownerOf } from './candidates.ts';
import type { Host } from './host.ts';

const healthy: Host = { stability: 'steady', refuses: new Set(), fault: null, unserved: new Set() };

/**
 * The VIPs that would stay on the member `id` if it were drained without force.
 *
 * When the leader is drained, it first hands over its role. So the leader that runs this may be
 * only milliseconds old, and a member that has not reported to it yet is taken to be able to serve.
 *
 * @param hosts the live members; null if the leader does not know them yet
 */
export function keptVips(
  { members, services = noServices }: ClusterState,
  hosts: ReadonlyMap<NodeId, Host> | null,
  id: NodeId,
): KeptVip[] {
  const expected = new Map<NodeId, Host>();
  for (const member of members) {
    const host = hosts === null ? healthy : hosts.get(member.id);
    if (host === undefined || member.joinsAs === 'witness') continue;
    const isDrained = member.draining || member.id === id;
    expected.set(member.id, { ...host, stability: 'steady', isDrained, isDrainForced: undefined });
  }
  const candidates = new Candidates(services, expected);
  return [...services.allocations.values()]
    .filter((vip) => ownerOf(services, vip) === id && candidates.canHold(id, vip))
    .map((vip) => ({ address: vip.address, services: vip.services.map(({ key }) => key) }));
}
