/**
 * Dispatches every input: first the term rules, which are common to all roles, then the role. A
 * node adopts any higher term that it sees in a message, with two exceptions:
 *
 * - While a node has promised a leader not to vote, a vote request does not change its term (rule
 *   R1 in docs/design/lease.md). This keeps the lease exclusive.
 * - A pre-vote and the reply that grants it name a term that has not begun.
 */
import { assert, unreachable } from '../base/assert.ts';
import type { Core } from './core.ts';
import type { Message } from './message.ts';
import {
  handlePromiseRefusal,
  handleVoteReply,
  mayCampaign,
  startPreVote,
} from './roles/candidate.ts';
import { RETRY_SPREAD_MS } from './roles/election-timer.ts';
import { stepFollower } from './roles/follower.ts';
import { leaderDeadline, stepLeader, tickLeader } from './roles/leader.ts';
import { handleVoteRequest } from './roles/voter.ts';
import type { Millis, NodeId } from './types.ts';

export function step(core: Core, m: Message): void {
  assert(m.to === core.id && m.from !== core.id, 'a message for somebody else');
  if ('release' in m && m.release !== null) core.recordRelease(m.release);
  if (m.type === 'vote' || m.type === 'pre-vote') {
    handleVoteRequest(core, m);
    return;
  }
  if (m.type === 'pre-vote-reply' && m.granted) {
    if (m.term === core.term + 1) handleVoteReply(core, m);
    return;
  }
  if (m.term < core.term) {
    answerStale(core, m);
    return;
  }
  if (m.term > core.term) followTerm(core, m);
  stepRole(core, m);
}

export function tick(core: Core): void {
  if (core.leadership !== null) {
    tickLeader(core, core.leadership);
    return;
  }
  if (core.now < core.electionDueAt()) return;
  // When the timer expires, only an unapplied configuration change can still prevent a campaign.
  // That change is about to be applied, so the election is postponed only briefly.
  if (mayCampaign(core)) startPreVote(core);
  else core.holdElection(core.timing.heartbeatMs);
}

/** When {@link tick} is next due; Infinity for never. */
export function nextDeadline(core: Core): Millis {
  if (core.leadership !== null) return leaderDeadline(core, core.leadership);
  return core.electionDueAt();
}

function stepRole(core: Core, m: Message): void {
  switch (core.role) {
    case 'leader':
      if (core.leadership !== null) stepLeader(core, core.leadership, m);
      return;
    case 'candidate':
    case 'pre-candidate':
      if (m.type === 'vote-reply' || m.type === 'pre-vote-reply') handleVoteReply(core, m);
      else stepFollower(core, m);
      return;
    case 'follower':
      stepFollower(core, m);
      return;
    default:
      unreachable(core.role);
  }
}

function followTerm(core: Core, m: Message): void {
  const asked = core.role === 'pre-candidate' && m.type === 'pre-vote-reply';
  core.becomeFollower(m.term, leaderOf(m));
  // The pre-vote used an outdated term: retry without waiting for the election timeout.
  if (asked) core.retryElectionIn(core.config.rng() * RETRY_SPREAD_MS);
}

/** The sender, if only a leader sends this type of message. */
function leaderOf(m: Message): NodeId | null {
  switch (m.type) {
    case 'append':
    case 'heartbeat':
    case 'snapshot':
    case 'timeout-now':
    case 'lease-release':
      return m.from;
    case 'vote':
    case 'pre-vote':
    case 'vote-reply':
    case 'pre-vote-reply':
    case 'append-reply':
    case 'heartbeat-reply':
    case 'divergence':
      return null;
    default:
      return unreachable(m);
  }
}

/**
 * Answers a message from an old term with the current term, which makes an outdated leader step
 * down. Without the answer, that leader would keep sending heartbeats to this node, which could
 * neither follow it nor be elected.
 *
 * This node makes no promise for such a heartbeat, so the reply must not look like an ack, and
 * omits the heartbeat's round number. The sender may have been re-elected by the time the reply
 * arrives. Rounds start at 1 in each term, so it could take the old number for an ack of a new
 * round, and extend its lease without a promise behind it (R1).
 */
function answerStale(core: Core, m: Message): void {
  const head = { from: core.id, to: m.from, term: core.term };
  switch (m.type) {
    case 'heartbeat':
      core.sendReply({
        ...head,
        type: 'heartbeat-reply',
        round: 0,
        eligibility: core.eligibility,
      });
      return;
    case 'append':
    case 'snapshot':
      core.sendReply({
        ...head,
        type: 'append-reply',
        index: 0,
        rejected: true,
        hintIndex: 0,
        hintTerm: 0,
      });
      return;
    case 'vote-reply':
    case 'pre-vote-reply':
      handlePromiseRefusal(core, m);
      return;
    case 'vote':
    case 'pre-vote':
    case 'append-reply':
    case 'heartbeat-reply':
    case 'timeout-now':
    case 'lease-release':
    case 'divergence':
      return;
    default:
      unreachable(m);
  }
}
