/**
 * What each role takes part in. A speaker is a permanent Raft learner that holds Service VIPs; it
 * runs on a worker, so it is trusted less than the other members.
 */
import type { NodeId } from '../../raft/types.ts';
import type { Member } from './state.ts';

export function votes({ role }: Pick<Member, 'role'>): boolean {
  return role === 'voter' || role === 'witness';
}

export function isSpeaker(member: Pick<Member, 'role'> | undefined): boolean {
  return member?.role === 'speaker';
}

export function withoutSpeakers<T extends Pick<Member, 'role'>>(members: readonly T[]): T[] {
  return members.filter((member) => !isSpeaker(member));
}

/**
 * The members that `selfId` connects to. Speakers do not connect to each other. A joining node that
 * is not yet in `members` may turn out to be a speaker, so it leaves the speakers out too.
 */
export function peersOf<T extends Pick<Member, 'id' | 'role'>>(
  members: readonly T[],
  selfId: NodeId,
): T[] {
  const self = members.find(({ id }) => id === selfId);
  const others = members.filter((member) => member !== self);
  return self === undefined || isSpeaker(self) ? withoutSpeakers(others) : others;
}
