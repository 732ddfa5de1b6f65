/**
 * The candidate. It first asks for pre-votes, which change no state, so that a node that cannot win
 * does not disrupt the cluster. The target of a leadership transfer skips that step. Its vote
 * requests carry the old leader's release, which cancels the promises made to that leader.
 *
 * A candidate advertises only its durable log, and becomes leader only once its own vote is
 * durable. The votes that it received therefore remain valid after a crash.
 *
 * A *promise* is a follower's commitment to the leader not to vote for a time E after a heartbeat.
 * The leader's lease rests on these promises. The rules (R1, R2, …) are in docs/design/lease.md.
 */
import { defined } from '../../base/assert.ts';
import type { Core } from '../core.ts';
import type { VoteReply, VoteRequest } from '../message.ts';
import { RETRY_SPREAD_MS, retryAfter } from './election-timer.ts';
import { becomeLeader } from './leader.ts';

/** Whether this node may campaign now, regardless of the election timer. */
export function mayCampaign(core: Core): boolean {
  return (
    core.role !== 'leader' &&
    core.isPromotable() &&
    core.owedMs() === 0 &&
    !core.hasUnappliedConfChange()
  );
}

/** Requires {@link mayCampaign}. */
export function startPreVote(core: Core): void {
  begin(core);
  core.role = 'pre-candidate';
  // A pre-vote is not binding, so it need not be durable.
  core.tracker.recordVote(core.id, true);
  sendRequests(core, 'pre-vote');
  countVotes(core);
}

/** Starts an election in the next term. Requires {@link mayCampaign}. */
export function campaign(core: Core): void {
  core.adoptTerm(core.term + 1);
  begin(core);
  core.role = 'candidate';
  // This vote counts only once it is durable; see `ownVoteDurable`.
  core.vote = core.id;
  sendRequests(core, 'vote');
}

function begin(core: Core): void {
  core.leader = null;
  core.tracker.resetVotes();
  core.restartElectionTimer();
  // `owed` says when each voter will be free to vote. This node's own vote is certain, so it is
  // entered with no wait, and `retryAfter` counts it towards the quorum.
  const owed = new Map([[core.id, 0]]);
  core.campaign = {
    since: core.now,
    owed,
    grantedPromiseMs: 0,
    leaderlessSince: core.leaderSeenAt,
  };
}

function sendRequests(core: Core, type: VoteRequest['type']): void {
  const lastIndex = core.log.stableIndex;
  const lastTerm = defined(core.log.term(lastIndex), 'the term of the last durable entry');
  const term = type === 'pre-vote' ? core.term + 1 : core.term;
  const { priority, release } = core;
  for (const { id } of core.tracker.all) {
    if (id === core.id || !core.tracker.isVoter(id)) continue;
    core.messages.push({
      type,
      from: core.id,
      to: id,
      term,
      lastIndex,
      lastTerm,
      release,
      priority,
    });
  }
}

export function ownVoteDurable(core: Core): void {
  if (core.role !== 'candidate') return;
  core.tracker.recordVote(core.id, true);
  countVotes(core);
}

export function handleVoteReply(core: Core, m: VoteReply): void {
  const { campaign: current } = core;
  const expected = core.role === 'candidate' ? 'vote-reply' : 'pre-vote-reply';
  if (current === null || m.type !== expected) return;
  if (!m.granted && m.promiseRemainingMs > 0) {
    handlePromiseRefusal(core, m);
    return;
  }
  if (m.granted) {
    current.grantedPromiseMs = Math.max(current.grantedPromiseMs, m.promiseRemainingMs);
    current.leaderlessSince = Math.max(current.leaderlessSince, core.now - (m.leaderlessMs ?? 0));
  }
  core.tracker.recordVote(m.from, m.granted);
  if (!m.granted && core.role === 'candidate') retrySplitVote(core);
  countVotes(core);
}

/**
 * A voter has refused, so the votes may be split between candidates. If the remaining voters are
 * unreachable, this election is never decided. The node therefore campaigns again soon, and waits
 * only long enough for slower replies to arrive.
 */
function retrySplitVote(core: Core): void {
  const { heartbeatMs, jitterMs } = core.timing;
  core.retryElectionIn(heartbeatMs + core.config.rng() * jitterMs);
}

/**
 * Handles a voter's refusal that is due to its promise to a leader. The candidate retries as soon
 * as enough promises have expired, instead of after a full timeout. The reply may have a lower term
 * than the request, because a voter does not adopt a candidate's term while its promise runs.
 */
export function handlePromiseRefusal(core: Core, m: VoteReply): void {
  if (core.campaign === null || m.granted || m.promiseRemainingMs === 0) return;
  core.campaign.owed.set(m.from, m.promiseRemainingMs);
  const wait = retryAfter(core.tracker.quorum, core.tracker.votes, core.campaign.owed);
  if (wait !== undefined) core.retryElectionIn(wait + core.config.rng() * RETRY_SPREAD_MS);
}

function countVotes(core: Core): void {
  const { campaign: current } = core;
  if (current === null) return;
  const result = core.tracker.voteResult();
  const isPreVote = core.role === 'pre-candidate';
  if (result === 'won' && isPreVote) {
    campaign(core);
  } else if (result === 'won' && core.tracker.votes.get(core.id) === true) {
    becomeLeader(core, current);
  } else if (result === 'lost') {
    core.becomeFollower(core.term, null);
    // Only a lost election is retried early. After a lost pre-vote the node waits a full timeout,
    // so that members with more complete logs campaign first.
    if (!isPreVote) retrySplitVote(core);
  }
}
