/**
 * Computes whether the quorum and the VIP survive if a member stops. `status`, `can-stop`, the
 * leader's permission to stop an agent and the removal of a member all get their answer here. Pure.
 */
import type { RaftStatus } from '../../raft/rawnode.ts';
import type { Eligibility, NodeId } from '../../raft/types.ts';
import type { Verdict } from '../operations.ts';
import { hasCode } from '../reasons.ts';
import { votes } from '../state/roles.ts';
import type { ClusterState, Member } from '../state/state.ts';
import { mayHold } from './promotion.ts';

export interface Voter {
  readonly id: NodeId;
  readonly name: string;
  /** Why its vote cannot be counted on; null if it can. */
  readonly absence: string | null;
  /**
   * True if the voter still votes, but is left out of the count because it may stop at any moment:
   * it is in maintenance, or the leader has allowed it to stop its agent.
   */
  readonly isExcused: boolean;
  readonly canHold: boolean;
}

/** What a voter reports about itself; null if it does not answer. */
export type VoterReport = Eligibility | null;

export const presumedWell: Eligibility = { eligible: true, reason: '' };

export function votersOf(state: ClusterState, reportOf: (id: NodeId) => VoterReport): Voter[] {
  return state.members.filter(votes).map((member) => {
    const { id, name } = member;
    const report = reportOf(id);
    const fault = faultOf(member, report);
    const excuse = fault === null ? excuseOf(member, report, state) : null;
    const canHold = mayHold(member) && report?.eligible === true;
    return { id, name, absence: fault ?? excuse, isExcused: excuse !== null, canHold };
  });
}

/**
 * Looks up what each voter has reported to the leader in its heartbeat acks. For the leader itself,
 * the result is `own`.
 */
export function ackedReports(status: RaftStatus, own: Eligibility): (id: NodeId) => VoterReport {
  return (id) => {
    if (id === status.id) return own;
    const peer = status.peers.find((each) => each.id === id);
    if (peer?.recentlyActive !== true) return null;
    return peer.eligibility ?? { eligible: false, reason: 'it has not reported yet' };
  };
}

/** The voters as the leader knows them from their heartbeat acks. No request is sent to them. */
export function knownVoters(node: {
  view(): { readonly state: ClusterState };
  raftStatus(): RaftStatus;
  reportedEligibility(): Eligibility;
}): Voter[] {
  return votersOf(node.view().state, ackedReports(node.raftStatus(), node.reportedEligibility()));
}

function faultOf({ name }: Member, report: VoterReport): string | null {
  if (report === null) return `${name} does not answer`;
  return hasCode(report, 'disk-unwritable') ? `${name} cannot write to its disk` : null;
}

function excuseOf(member: Member, report: VoterReport, state: ClusterState): string | null {
  if (isInMaintenance(member, state)) {
    return `${member.name} is in maintenance until \`holdfast maintain ${member.name} --end\``;
  }
  return report !== null && hasCode(report, 'stopping') ? `${member.name} is about to stop` : null;
}

/** Recognizes the effect of `holdfast maintain`, which drains both the member and its backend. */
function isInMaintenance({ name, draining }: Member, { spec }: ClusterState): boolean {
  return draining && spec.frontends.some(({ backends }) => backends.drainedMembers.includes(name));
}

export interface Survival {
  /** How many voters exceed the quorum; negative if it is lost. */
  readonly spareVotes: number;
  /** How many of the counted voters could hold the VIP. */
  readonly holders: number;
  /** Why other voters are not counted. */
  readonly absences: readonly string[];
}

/** @param stopped the member that stops; null for the present state */
export function survival(voters: readonly Voter[], stopped: NodeId | null = null): Survival {
  const others = voters.filter(({ id }) => id !== stopped);
  const counted = others.filter(({ absence }) => absence === null);
  return {
    spareVotes: counted.length - (Math.floor(voters.length / 2) + 1),
    holders: counted.filter(({ canHold }) => canHold).length,
    absences: others.flatMap(({ absence }) => absence ?? []),
  };
}

/**
 * What survives if a member is removed. Unlike a stop, a removal also shrinks the quorum. Voters
 * that still vote but may stop soon (`isExcused`) normally count as absent. They count as present
 * if the removed voter has already failed, because that removal loses no working vote.
 */
export function survivalOfRemoval(voters: readonly Voter[], removed: NodeId): Survival {
  const hasFailed = voters.some((it) => it.id === removed && it.absence !== null && !it.isExcused);
  const others = voters.filter(({ id }) => id !== removed);
  return survival(others.map((it) => (hasFailed && it.isExcused ? { ...it, absence: null } : it)));
}

/** How many more voters may fail, whichever they are. */
export function toleratedFailures(voters: readonly Voter[], hasVip: boolean): number {
  const { spareVotes, holders } = survival(voters);
  return Math.max(0, hasVip ? Math.min(spareVotes, holders - 1) : spareVotes);
}

export function stopVerdict(
  voters: readonly Voter[],
  { id, name }: Pick<Member, 'id' | 'name'>,
  leader: NodeId,
): Verdict {
  const voter = voters.find((each) => each.id === id);
  if (voter === undefined) return { ok: true, reason: `${name} does not vote` };
  const { spareVotes, holders, absences } = survival(voters, id);
  const why = absences.length === 0 ? '' : `: ${absences.join(', ')}`;
  if (spareVotes < 0)
    return { ok: false, reason: `without ${name} there would be no quorum${why}` };
  if (holders === 0 && id === leader) {
    return {
      ok: false,
      reason: `${name} is the leader, and no other voter could hold the VIP${why}`,
    };
  }
  if (holders === 0 && voter.canHold) {
    return { ok: false, reason: `without ${name} no voter could hold the VIP${why}` };
  }
  return { ok: true, reason: `the quorum and the VIP do not need ${name}` };
}
