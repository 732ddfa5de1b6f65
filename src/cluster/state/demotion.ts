/** The command that turns voters into learners, and its effect on the members. */
import type { ConfChange, MemberChange, NodeId } from '../../raft/types.ts';
import { votes } from './roles.ts';
import type { Member } from './state.ts';

export interface DemoteMembers {
  readonly type: 'demote-members';
  readonly ids: readonly NodeId[];
  /** A learner that is promoted in the same change; null for none. */
  readonly replacement: NodeId | null;
}

/**
 * The members after the demotion. Null if they no longer have the roles that the command expects,
 * or if no voter would be left.
 */
export function withDemoted(
  members: readonly Member[],
  { ids, replacement }: DemoteMembers,
): readonly Member[] | null {
  const voterIds = members.filter(votes).map(({ id }) => id);
  if (ids.length === 0 || !ids.every((id) => voterIds.includes(id))) return null;
  const learner = members.find(({ id, role }) => id === replacement && role === 'learner');
  if (replacement !== null && learner === undefined) return null;
  const next = members.map((member): Member => {
    if (member === learner) return promoted(member);
    if (!ids.includes(member.id)) return member;
    // When n1 is demoted and the learner n4 takes its vote, n1 records that in `replacedBy`, so
    // that it can get the vote back later. When n4 later returns the vote to n1, n4 records
    // nothing, because it was only standing in.
    const hasClaim = learner !== undefined && learner.replacedBy !== member.id;
    return { ...member, role: 'learner', ...(hasClaim && { replacedBy: learner.id }) };
  });
  return next.some(votes) ? next : null;
}

export function promoted({ replacedBy: _replacedBy, ...learner }: Member): Member {
  return { ...learner, role: learner.joinsAs };
}

export function demotionChange({ ids, replacement }: DemoteMembers): ConfChange {
  const changes = ids.map((id): MemberChange => ({ type: 'add-learner', id }));
  if (replacement !== null) changes.push({ type: 'add-voter', id: replacement });
  return { mode: changes.length > 1 ? 'joint' : 'simple', changes };
}
