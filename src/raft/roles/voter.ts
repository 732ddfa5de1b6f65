/**
 * Handles vote requests: one vote per term, only for a log that is at least as up to date, and
 * never during a promise (rule R1). Learners vote too, since their configuration may be outdated.
 */
import type { Core } from '../core.ts';
import { PROMISE_LIMIT_MS } from '../lease.ts';
import type { VoteRequest } from '../message.ts';
import type { Millis } from '../types.ts';
import { stepDownAt } from './leader.ts';

/** A refusal because of a promise does not even adopt the request's term. */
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
 * Breaks the tie between simultaneous pre-candidates with equal logs, which would split the vote.
 * It applies for one heartbeat interval only, so that a node that cannot win does not block others.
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
  // A leader without a lease yields to a vote, but does not invite one by granting a pre-vote.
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
