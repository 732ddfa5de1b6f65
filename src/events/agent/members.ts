/** The membership and spec events between two cluster states. Pure. */
import { type ClusterState, memberById } from '../../cluster/state/state.ts';
import type { Facts } from '../record.ts';

export interface Noted {
  readonly event: string;
  readonly facts: Facts;
}

/**
 * The events between two states. There are none if this member is not in `before`. That is a
 * joining node's initial state, which only lists its peers, so a comparison would report changes
 * that never happened.
 */
export function clusterChanges(
  before: ClusterState,
  after: ClusterState,
  selfId: string,
): readonly Noted[] {
  if (before === after || memberById(before, selfId) === undefined) return [];
  const noted: Noted[] = [];
  const former = new Map(before.members.map((member) => [member.id, member]));
  for (const { id, name, role, joinsAs, draining } of after.members) {
    const known = former.get(id);
    former.delete(id);
    if (known === undefined) {
      noted.push({ event: 'member.joined', facts: { id, name, role: joinsAs } });
    } else if (known.role === 'learner' && role !== 'learner') {
      noted.push({ event: 'member.promoted', facts: { id, name } });
    } else if (known.role !== 'learner' && role === 'learner') {
      noted.push({ event: 'member.demoted', facts: { id, name } });
    }
    if (known !== undefined && known.draining !== draining) {
      noted.push({ event: draining ? 'member.drained' : 'member.undrained', facts: { name } });
    }
  }
  for (const { id, name } of former.values()) {
    noted.push({ event: 'member.left', facts: { id, name } });
  }
  if (before.specRevision !== after.specRevision) {
    noted.push({ event: 'spec.changed', facts: { revision: after.specRevision } });
  }
  return noted;
}
