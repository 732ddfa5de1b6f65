/**
 * Detects a full, read-only or stalled disk (rule R13 of docs/design/lease.md). A write of the log
 * that fails stops the node. These problems only make writes wait, so the node goes on, and can
 * still renew the lease, which needs no disk. But a member with a healthy disk is preferred as the
 * leader.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Millis } from '../../base/clock.ts';
import { OperatingError } from '../../base/errors.ts';
import type { PeerStatus, RaftStatus } from '../../raft/rawnode.ts';
import type { Eligibility, Index, NodeId } from '../../raft/types.ts';
import { diskUnwritable, hasCode } from '../reasons.ts';

/** A write that takes longer counts as stalled. */
const STALL_MS: Millis = 1_000;
/** How long a leader waits for the followers to report their own disks. */
const REPORT_DELAY_MS: Millis = 1_000;

const stalled = 'its disk has not finished a write for more than a second';

export class DiskWatch {
  #problem: string | null = null;
  #since: Millis = 0;

  /** Why the log cannot be written; null if it can. */
  get problem(): string | null {
    return this.#problem;
  }

  /** Updates the disk's state, and returns whether it changed. */
  changes(now: Millis, writeProblem: string | null, oldestWriteAt: Millis | null): boolean {
    const isStalled = oldestWriteAt !== null && now - oldestWriteAt > STALL_MS;
    const problem = writeProblem ?? (isStalled ? stalled : null);
    if (problem === this.#problem) return false;
    this.#problem = problem;
    this.#since = now;
    return true;
  }

  /**
   * Whether this disk's problem has only just begun. A leader then waits before it hands over. All
   * members' disks may have filled up on the same write, and the followers report that slightly
   * later, so an immediate handover could pick a successor with the same problem.
   */
  isRecent(now: Millis): boolean {
    return this.#problem !== null && now - this.#since < REPORT_DELAY_MS;
  }
}

export function withProblem(problem: string): Eligibility {
  return { eligible: false, ...diskUnwritable(problem) };
}

/** Whether a member is ineligible because of its disk. */
export function isDiskIneligible(eligibility: Eligibility): boolean {
  return !eligibility.eligible && hasCode(eligibility, 'disk-unwritable');
}

/**
 * Whether a peer could vote in an election. A vote must be written to disk, which the peer can
 * probably do if it has written the last log entry.
 */
function canVote({ eligibility, recentlyActive, match }: PeerStatus, lastIndex: Index): boolean {
  const canWrite = eligibility === null || !isDiskIneligible(eligibility);
  return recentlyActive && canWrite && match === lastIndex;
}

/**
 * Whether the other voters could elect a leader without this node's vote. If they cannot, this node
 * keeps the VIP despite its disk problem.
 */
export function othersCanElect({ config, id, peers, lastIndex }: RaftStatus): boolean {
  const writing = peers.filter((peer) => canVote(peer, lastIndex));
  const voters = new Set(writing.map((peer): NodeId => peer.id));
  const able = config.voters.filter((voter) => voter !== id && voters.has(voter));
  return able.length > config.voters.length / 2;
}

/**
 * Whether so many voters cannot write a vote to disk that no election could succeed.
 *
 * @param isOwn whether this leader cannot write to its own disk either
 */
export function isElectionBlocked({ config, id, peers }: RaftStatus, isOwn: boolean): boolean {
  const barred = peers.filter(
    ({ eligibility }) => eligibility !== null && isDiskIneligible(eligibility),
  );
  const unwritable = new Set([...barred.map((peer): NodeId => peer.id), ...(isOwn ? [id] : [])]);
  return config.voters.filter((voter) => unwritable.has(voter)).length >= config.voters.length / 2;
}

/** Whether any voting follower of the leader with this `status` cannot write its log. */
export function hasFollowerDiskProblem({ peers }: RaftStatus): boolean {
  return peers.some(
    ({ isLearner, eligibility }) =>
      !isLearner && eligibility !== null && isDiskIneligible(eligibility),
  );
}

/** The alarm that `status` shows for this host's disk problem, if there is one. */
export function diskAlarms(problem: string | null): readonly Alarm<'disk-unwritable'>[] {
  if (problem === null) return [];
  return [{ code: 'disk-unwritable', message: `this host cannot write its log: ${problem}` }];
}

export function diskProblemError(problem: string): OperatingError {
  return new OperatingError({
    code: 'disk-trouble',
    message: `the leader cannot write its log: ${problem}; nothing was changed`,
    hint:
      'free disk space on the leader (`df`) or check for I/O faults (`dmesg`); writes resume ' +
      'automatically',
  });
}
