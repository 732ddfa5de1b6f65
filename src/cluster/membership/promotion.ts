/** Chooses the learners to promote and the leader's successor, from the leader's status. Pure. */
import type { Millis } from '../../base/clock.ts';
import type { PeerStatus, RaftStatus } from '../../raft/rawnode.ts';
import type { Eligibility, NodeId } from '../../raft/types.ts';
import { defaultMemberRepair } from '../spec/member-repair.ts';
import { type ClusterState, type Member, memberById } from '../state/state.ts';

/** A larger number of voters would slow down every commit without making a control plane safer. */
export const MAX_VOTERS = 5;

/**
 * A member that lacks at most this many log entries counts as caught up. It gets the rest within
 * the round trip that promotes it or makes it the leader.
 */
const MAX_LAG_ENTRIES = 16;

/**
 * The learners to promote now. Two voters tolerate no failure, because both are needed for the
 * quorum, so they are worse than one voter and a learner (rule R14 of docs/design/lease.md).
 * Learners are therefore promoted so that the number of voters goes 1 → 3 → 5. The exception is a
 * cluster in which no voter may hold a VIP, as when the only voter is a witness. There one learner
 * is promoted even if that makes the number even.
 */
export function learnersToPromote(status: RaftStatus, state: ClusterState): readonly NodeId[] {
  if (status.role !== 'leader' || status.pendingConfChange || status.transferTarget !== null) {
    return [];
  }
  const { voters, votersOutgoing } = status.config;
  if (votersOutgoing.length > 0 || voters.length >= MAX_VOTERS) return [];
  const ready = status.peers
    .filter((peer) => isReady(peer, status))
    .map((peer) => memberById(state, peer.id))
    .filter((member) => member?.role === 'learner')
    .sort((left, right) => joinedAt(left) - joinedAt(right));
  const holders = voters.map((id) => memberById(state, id)).filter((member) => mayHold(member));
  const hasUnreachable = status.peers.some((peer) => !peer.isLearner && !peer.recentlyActive);
  // Member repair (repair.ts) will swap the unreachable voter for a learner. Adding voters instead
  // would only make the quorum larger.
  if (hasUnreachable && holders.length > 0 && repairDelayMs(state) !== null) return [];
  const missing = voters.length % 2 === 0 || holders.length === 0 ? 1 : 2;
  if (ready.length < missing) return [];
  return ready.slice(0, missing).map((member) => member?.id ?? '');
}

/**
 * How long a voter must be unreachable before the leader replaces it (repair.ts). Null while that
 * repair is turned off.
 */
export function repairDelayMs(state: ClusterState): Millis | null {
  const { enabled, delayMs } = state.spec.memberRepair ?? defaultMemberRepair;
  return enabled ? delayMs : null;
}

export function mayHold(member: Member | undefined): boolean {
  return member?.role === 'voter' && !member.draining;
}

/** Whether the learner `id` could act as a voter at once. */
export function isCaughtUp(status: RaftStatus, id: NodeId): boolean {
  return status.peers.some((peer) => peer.id === id && isReady(peer, status));
}

function joinedAt(member: Member | undefined): number {
  return member?.joinedIndex ?? 0;
}

function isReady(peer: PeerStatus, status: RaftStatus): boolean {
  return peer.isLearner && peer.recentlyActive && isLevel(peer, status);
}

/** Whether a peer can catch up within one round trip. */
export function isLevel(peer: PeerStatus, status: RaftStatus): boolean {
  return peer.state === 'replicate' && peer.match + MAX_LAG_ENTRIES >= status.lastIndex;
}

/** The eligibility of a member that can announce only some of the VIPs. */
export function impaired(reason: string): Eligibility {
  return { eligible: true, reason, code: 'impaired' };
}

export function isImpaired({ eligibility }: Pick<PeerStatus, 'eligibility'>): boolean {
  return eligibility?.code === 'impaired';
}

/** Whether this peer could lead and hold the VIP now. */
export function ableToLead(peer: PeerStatus, status: RaftStatus, state: ClusterState): boolean {
  const member = memberById(state, peer.id);
  return (
    member?.role === 'voter' &&
    !member.draining &&
    peer.recentlyActive &&
    peer.eligibility?.eligible === true &&
    status.config.voters.includes(peer.id)
  );
}

function hasTurnToStop({ eligibility }: PeerStatus): boolean {
  return eligibility?.code === 'stopping';
}

/**
 * The best voter to lead next, among those that are able to. A voter that has been given permission
 * to stop its agent comes last. Apart from that, the first of these criteria that differs decides:
 * 1. It can announce all VIPs.
 * 2. It lacks fewer BGP sessions.
 * 3. It has the higher priority.
 * 4. It has the longer log.
 * 5. It has acknowledged the leader more recently.
 */
export function bestSuccessor(status: RaftStatus, state: ClusterState): NodeId | null {
  const lost = ({ eligibility }: PeerStatus): number => eligibility?.routeRank?.current ?? 0;
  const able = status.peers.filter((peer) => ableToLead(peer, status, state));
  able.sort(
    (left, right) =>
      Number(hasTurnToStop(left)) - Number(hasTurnToStop(right)) ||
      Number(isImpaired(left)) - Number(isImpaired(right)) ||
      lost(left) - lost(right) ||
      (memberById(state, right.id)?.priority ?? 0) - (memberById(state, left.id)?.priority ?? 0) ||
      right.match - left.match ||
      (left.lastAckMs ?? Number.POSITIVE_INFINITY) -
        (right.lastAckMs ?? Number.POSITIVE_INFINITY) ||
      (left.id < right.id ? -1 : 1),
  );
  return able[0]?.id ?? null;
}
