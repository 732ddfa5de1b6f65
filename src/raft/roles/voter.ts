/**
 * Handles vote requests: one vote per term, only for a log that is at least as up to date, and
 * never while this node has promised a leader not to vote (rule R1 in docs/design/lease.md).
 * Learners vote too, because one may have been promoted without knowing it yet.
 */
import type { Core } from '../core.ts';
import { PROMISE_LIMIT_MS } from '../lease.ts';
import type { VoteRequest } from '../message.ts';
import type { Millis } from '../types.ts';
import { stepDownAt } from './leader.ts';

/** If this node refuses because of a promise, it does not adopt the request's term either. */
export function handleVoteRequest(core: Core, m: VoteRequest): void {
  if (m.term < core.term) {
    refuse(core, m, 0);
    return;
  }
  const owed = blockedForMs(core, m);
  if (owed > 0) {
    refuse(core, m, owed);
    return;
  }
  const isPreVote = m.type === 'pre-vote';
  if (!isPreVote && m.term > core.term) core.becomeFollower(m.term, null);
  const free =
    core.vote === m.from ||
    (core.vote === null && core.leader === null) ||
    (isPreVote && m.term > core.term);
  if (!free || !core.log.isUpToDate({ term: m.lastTerm, index: m.lastIndex })) {
    refuse(core, m, 0);
    return;
  }
  if (isPreVote && winsTieBreak(core, m)) {
    refuse(core, m, 0);
    return;
  }
  if (!isPreVote) {
    // After granting a vote, wait a full timeout for the outcome.
    core.becomeFollower(core.term, null);
    core.restartElectionTimer();
    core.vote = m.from;
  }
  answer(core, m, true, 0);
}

/**
 * Whether this node refuses a pre-vote because it is campaigning too and should go first. Two
 * pre-candidates with equal logs would otherwise grant each other's requests, and split the vote.
 * It refuses only in the first heartbeat interval of its campaign, so that a node that cannot win
 * does not block others.
 */
function winsTieBreak(core: Core, m: VoteRequest): boolean {
  const { campaign, log, priority, id } = core;
  if (core.role !== 'pre-candidate' || campaign === null || !core.eligibility.eligible)
    return false;
  if (core.now - campaign.since >= core.timing.heartbeatMs) return false;
  const equal = m.lastIndex === log.lastIndex() && m.lastTerm === log.lastTerm();
  return equal && (priority === m.priority ? id > m.from : priority > m.priority);
}

/** How long this node must refuse the request. */
function blockedForMs(core: Core, m: VoteRequest): Millis {
  const owed = core.owedMs();
  if (owed > 0 || core.leadership === null || core.leadership.lease.released) return owed;
  // This node still leads, but has no lease at present, so no promise keeps it from voting. It does
  // not block a real vote request, which then deposes it. But it refuses pre-votes until it would
  // step down anyway, because granting one would help to start an election.
  if (m.type === 'vote') return 0;
  return Math.max(
    1,
    Math.ceil(Math.min(stepDownAt(core, core.leadership) - core.now, core.timing.promiseMs)),
  );
}

function refuse(core: Core, m: VoteRequest, owed: Millis): void {
  answer(core, m, false, owed);
}

function answer(core: Core, m: VoteRequest, granted: boolean, promiseRemainingMs: Millis): void {
  const isPreVote = m.type === 'pre-vote';
  const leaderlessMs = Math.min(Math.floor(core.now - core.leaderSeenAt), PROMISE_LIMIT_MS);
  core.sendReply({
    type: isPreVote ? 'pre-vote-reply' : 'vote-reply',
    from: core.id,
    to: m.from,
    term: isPreVote && granted ? m.term : core.term,
    granted,
    promiseRemainingMs,
    ...(granted && !isPreVote && leaderlessMs > 0 && { leaderlessMs }),
  });
}
