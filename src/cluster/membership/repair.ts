/**
 * Member repair (rule R16 of docs/design/lease.md) replaces voters that are unreachable or about to
 * be deleted. This file chooses the leader's next step. Pure. Each step is one Raft configuration
 * change or one transfer of leadership, both of which are always safe. So a wrong guess about a
 * member can cost availability, but cannot give the VIP two holders.
 */

import type { Millis } from '../../base/clock.ts';
import type { PeerStatus, RaftStatus } from '../../raft/rawnode.ts';
import type { NodeId } from '../../raft/types.ts';
import { isDiskIneligible } from '../node/disk-problem.ts';
import { formatDuration } from '../spec/duration.ts';
import type { Command } from '../state/command.ts';
import { isLeaving, nodeStateOf } from '../state/kubernetes.ts';
import { votes } from '../state/roles.ts';
import { type ClusterState, type Member, memberById } from '../state/state.ts';
import { bestSuccessor, isCaughtUp, mayHold, repairDelayMs } from './promotion.ts';
import { ackedReports, presumedWell, survival, votersOf } from './survival.ts';

/**
 * Failed voters are demoted only as long as this many voters remain. A cluster of this size keeps
 * its failed voters, because it has use for their votes if they return.
 */
const MIN_VOTERS = 3;

export interface Repair {
  readonly step: Command | { readonly type: 'transfer'; readonly to: NodeId };
  /** The learners that the step promotes. */
  readonly promotes: readonly NodeId[];
  /** What the step does and why, for the event log. */
  readonly action: string;
  readonly why: string;
}

/** The cluster as the leader sees it. */
interface Survey {
  readonly status: RaftStatus;
  readonly state: ClusterState;
  readonly delayMs: Millis;
  readonly voters: readonly Member[];
  readonly unreachable: readonly Member[];
  /** Unreachable voters that are not expected back soon. */
  readonly failed: readonly Member[];
  /** Caught-up learners, best first. */
  readonly spares: readonly Member[];
  readonly isOverdue: (member: Member) => boolean;
}

/**
 * The next step of the repair, or null if there is none to take now.
 * @param leadingMs how long this member has been the leader. If a peer has not answered in all that
 *   time, this is taken as the time for which the peer has been unreachable.
 */
export function nextRepair(
  status: RaftStatus,
  state: ClusterState,
  leadingMs: Millis,
): Repair | null {
  const delayMs = repairDelayMs(state);
  if (delayMs === null || status.leaseRemainingMs === 0 || isChanging(status)) return null;
  const survey = surveyOf(status, state, delayMs, leadingMs);
  return (
    replaceFailed(survey) ??
    relieveLeaving(survey) ??
    removeDeleted(survey) ??
    handOverBeforeDrain(status, state) ??
    returnVote(survey)
  );
}

/** The members whose power-off would now stop the VIP, or move it without a handover. */
export function neededMembers(status: RaftStatus, state: ClusterState): readonly NodeId[] {
  const { voters, votersOutgoing } = status.config;
  if (isChanging(status)) {
    // The membership is changing, so learners count as needed too: a learner may be a former voter
    // whose demotion is not yet durable.
    const learners = state.members.filter(({ role }) => role === 'learner').map(({ id }) => id);
    return [...new Set([...voters, ...votersOutgoing, ...learners])];
  }
  const handsOver = repairDelayMs(state) !== null && handOverBeforeDrain(status, state) !== null;
  return voters.filter((id) => isNeeded(status, state, id) || (id === status.id && handsOver));
}

/** `status` without the peers whose Node is cordoned or deleted. */
export function withoutLeaving(status: RaftStatus, state: ClusterState): RaftStatus {
  return { ...status, peers: status.peers.filter(({ id }) => !isLeaving(state.kubernetes, id)) };
}

function isChanging({ pendingConfChange, config }: RaftStatus): boolean {
  return pendingConfChange || config.votersOutgoing.length > 0;
}

function peerOf(status: RaftStatus, id: NodeId): PeerStatus | undefined {
  return status.peers.find((peer) => peer.id === id);
}

function isReachable(status: RaftStatus, id: NodeId): boolean {
  return id === status.id || peerOf(status, id)?.recentlyActive === true;
}

function isNeeded(status: RaftStatus, state: ClusterState, id: NodeId): boolean {
  const holders = state.members.filter((each) => mayHold(each) && isReachable(status, each.id));
  const { spareVotes } = survival(votersOf(state, ackedReports(status, presumedWell)), id);
  return spareVotes < 0 || (holders.length === 1 && holders[0]?.id === id);
}

function surveyOf(
  status: RaftStatus,
  state: ClusterState,
  delayMs: Millis,
  leadingMs: Millis,
): Survey {
  const isOverdue = ({ id }: Member): boolean =>
    !isReachable(status, id) && (peerOf(status, id)?.lastAckMs ?? leadingMs) >= delayMs;
  const canWrite = ({ id }: Member): boolean => {
    const eligibility = peerOf(status, id)?.eligibility;
    return eligibility == null || !isDiskIneligible(eligibility);
  };
  const penalty = ({ id, joinsAs, draining }: Member): number =>
    2 * Number(isLeaving(state.kubernetes, id)) + Number(joinsAs !== 'voter' || draining);
  const voters = state.members.filter(votes);
  const unreachable = voters.filter(({ id }) => !isReachable(status, id));
  return {
    status,
    state,
    delayMs,
    voters,
    unreachable,
    failed: unreachable.filter((voter) => isOverdue(voter) || isDeleted(state, voter)),
    spares: state.members
      .filter((each) => each.role === 'learner' && isCaughtUp(status, each.id) && canWrite(each))
      .sort((left, right) => penalty(left) - penalty(right) || right.priority - left.priority),
    isOverdue,
  };
}

function isDeleted(state: ClusterState, { id }: Member): boolean {
  return nodeStateOf(state.kubernetes, id) === 'deleted';
}

/**
 * Swaps a failed voter for a learner. If there is no learner, it demotes failed voters so that the
 * number of voters shrinks to the next odd one.
 */
function replaceFailed(survey: Survey): Repair | null {
  const { voters, failed, spares, state, delayMs } = survey;
  const [[voter], [spare]] = [failed, spares];
  if (voter === undefined) return null;
  const reason = (member: Member): string =>
    isDeleted(state, member)
      ? `${member.name} is unreachable and its Node was deleted`
      : `${member.name} has been unreachable for ${formatDuration(delayMs)}`;
  if (spare !== undefined) return swap(voter, spare, reason(voter));
  const count = voters.length % 2 === 0 ? 1 : 2;
  if (failed.length < count || voters.length - count < MIN_VOTERS) return null;
  const demoted = failed.slice(0, count);
  return demote(demoted, demoted.map(reason).join(', and '));
}

/** Makes the cluster independent of a voter whose Node is cordoned or deleted. */
function relieveLeaving(survey: Survey): Repair | null {
  const { status, state, voters, unreachable } = survey;
  const stays = ({ id }: Member): boolean => !isLeaving(state.kubernetes, id);
  const leaving = voters.find((voter) => !stays(voter) && isNeeded(status, state, voter.id));
  if (leaving === undefined) return null;
  const why = `${leavingText(state, leaving)}, and the VIP depends on it`;
  const spares = survey.spares.filter(stays);
  const [[absent], [spare]] = [unreachable, spares];
  if (absent !== undefined && spare !== undefined) return swap(absent, spare, why);

  if (!voters.some((voter) => stays(voter) && mayHold(voter) && isReachable(status, voter.id))) {
    const successor = spares.find(({ joinsAs, draining }) => joinsAs === 'voter' && !draining);
    if (successor === undefined) return null;
    const promotes = [successor.id];
    const action = `promotes ${successor.name}`;
    return { step: { type: 'promote-members', ids: promotes }, promotes, action, why };
  }
  if (absent !== undefined) return demoteFailed(survey, why);
  if (leaving.id === status.id) return transfer(status, state, why);
  return mayHold(memberById(state, status.id)) ? demote([leaving], why) : null;
}

/**
 * Demotes a failed voter although no learner can take its vote. A cordon is routine, and the failed
 * voter may return, so a cordon alone does not shrink the cluster below three voters. The cluster
 * shrinks further in only two cases:
 * - A voter's Node was deleted.
 * - The option `drainHoldImage` is set. It makes `kubectl drain` wait while the Node's voter is
 *   needed, so the drain would never end without the demotion.
 */
function demoteFailed({ state, voters, failed }: Survey, why: string): Repair | null {
  const mayShrink =
    voters.length > MIN_VOTERS ||
    state.kubernetes?.drainHoldImage !== undefined ||
    voters.some((voter) => isDeleted(state, voter));
  return mayShrink && failed.length > 0 ? demote(failed.slice(0, 1), why) : null;
}

function removeDeleted({ status, state, delayMs, isOverdue }: Survey): Repair | null {
  // The last member that may hold the VIP must not be removed. The leader never removes itself
  // here, so a removal is safe if the leader may hold the VIP.
  if (!mayHold(memberById(state, status.id))) return null;
  const member = state.members.find(
    (each) => each.joinsAs !== 'witness' && isDeleted(state, each) && isOverdue(each),
  );
  if (member === undefined) return null;
  return {
    step: { type: 'remove-member', id: member.id },
    promotes: [],
    action: `removes ${member.name}`,
    why: `its Node was deleted, and it has been unreachable for ${formatDuration(delayMs)}`,
  };
}

function handOverBeforeDrain(status: RaftStatus, state: ClusterState): Repair | null {
  if (state.kubernetes?.drainHoldImage === undefined) return null;
  const self = memberById(state, status.id);
  if (self === undefined || !isLeaving(state.kubernetes, self.id)) return null;
  return transfer(status, state, leavingText(state, self));
}

/** Restores the voters that the operator chose, for example a witness on a third site. */
function returnVote(survey: Survey): Repair | null {
  const { status, state, voters, unreachable, spares, delayMs } = survey;
  if (unreachable.length > 0) return null;
  for (const spare of spares) {
    const replacement = voters.find(({ id }) => id === spare.replacedBy);
    if (replacement === undefined || isLeaving(state.kubernetes, spare.id)) continue;
    if ((peerOf(status, spare.id)?.steadyMs ?? 0) < delayMs) continue;
    const why = `${spare.name} has been reachable again for ${formatDuration(delayMs)}`;
    if (replacement.id !== status.id) return swap(replacement, spare, why);
    // The leader itself has the vote that is to be returned, so it must hand over first. That moves
    // the VIP, which is worthwhile only if the returning member has a higher priority.
    if (spare.priority > replacement.priority) return transfer(status, state, why);
  }
  return null;
}

function leavingText(state: ClusterState, { id, name }: Member): string {
  return `the Node of ${name} is ${nodeStateOf(state.kubernetes, id)}`;
}

function swap(voter: Member, spare: Member, why: string): Repair {
  return {
    step: { type: 'demote-members', ids: [voter.id], replacement: spare.id },
    promotes: [spare.id],
    action: `moves the vote from ${voter.name} to ${spare.name}`,
    why,
  };
}

function demote(voters: readonly Member[], why: string): Repair {
  return {
    step: { type: 'demote-members', ids: voters.map(({ id }) => id), replacement: null },
    promotes: [],
    action: `demotes ${voters.map(({ name }) => name).join(' and ')}`,
    why,
  };
}

function transfer(status: RaftStatus, state: ClusterState, why: string): Repair | null {
  const to = bestSuccessor(withoutLeaving(status, state), state);
  if (to === null) return null;
  return { step: { type: 'transfer', to }, promotes: [], action: 'hands over', why };
}
