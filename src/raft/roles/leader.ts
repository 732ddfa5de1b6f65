/**
 * The leader: renews the lease with heartbeat rounds, replicates entries and confirms reads. It
 * steps down if no quorum has acknowledged a round for the time E (rule R9). Without that rule, a
 * leader that can send but not receive would renew its followers' promises indefinitely, and they
 * could never replace it.
 *
 * A *round* is one heartbeat to all members. A *promise* is a follower's commitment to the leader
 * not to vote for a time E after a heartbeat. The leader's lease rests on these promises. The rules
 * (R1, R2, …) are in docs/design/lease.md.
 */
import { assert, unreachable } from '../../base/assert.ts';
import { idleHeartbeatMs, outlasting, type ReadIndexResult } from '../config.ts';
import type { Campaign, Core, Leadership } from '../core.ts';
import { LeaderLease, promiseWithoutQuorum } from '../lease.ts';
import { appendEntry, hasCommittedOwnTerm } from '../log/proposal.ts';
import { ReadQueue } from '../log/readonly.ts';
import { handleAppendReply, resumeAppends } from '../log/replication.ts';
import type { HeartbeatReply, Message } from '../message.ts';
import type { Millis } from '../types.ts';
import { catchUpTransferTarget, expireTransfer, repeatRelease } from './transfer.ts';

const noData = new Uint8Array(0);

export function becomeLeader(core: Core, { grantedPromiseMs, leaderlessSince }: Campaign): void {
  assert(core.role === 'candidate', 'only a candidate is elected');
  assert(core.isHardStateDurable(), 'elected on a vote that is not on disk');
  const owed = Math.max(grantedPromiseMs, core.promise.remaining(core.now));
  const lastIndex = core.log.lastIndex();
  core.role = 'leader';
  core.leader = core.id;
  core.campaign = null;
  core.tracker.resetVotes();
  core.tracker.resetProgress(core.id, core.log.stableIndex, lastIndex);
  core.leadership = {
    lease: new LeaderLease(core.now, core.config.clockDrift),
    reads: new ReadQueue(),
    claimNotBefore: owed > 0 ? core.now + outlasting(owed, core.config.clockDrift) : 0,
    leaderlessSince,
    ownTermIndex: lastIndex + 1,
    // The uncommitted tail of the log may contain a configuration change, so no new one is proposed
    // until the whole present log is applied.
    pendingConfIndex: lastIndex,
    heartbeatDueAt: core.now,
    heardAt: core.now,
    transfer: null,
    uncommittedBytes: 0,
    retiring: false,
    flushDue: true,
  };
  // Append an empty entry, because a leader knows the true commit index only after it has committed
  // an entry of its own term.
  appendEntry(core, core.leadership, 'normal', noData);
  startRound(core, core.leadership);
}

export function tickLeader(core: Core, leadership: Leadership): void {
  if (core.now >= stepDownAt(core, leadership)) {
    core.becomeFollower(core.term, null);
    return;
  }
  if (expireTransfer(core, leadership)) return;
  if (core.now < leadership.heartbeatDueAt) return;
  if (leadership.lease.released) repeatRelease(core, leadership);
  else startRound(core, leadership);
}

export function leaderDeadline(core: Core, leadership: Leadership): Millis {
  const giveUpAt = leadership.transfer?.giveUpAt ?? Number.POSITIVE_INFINITY;
  return Math.min(leadership.heartbeatDueAt, stepDownAt(core, leadership), giveUpAt);
}

/**
 * When the leader must step down (rule R9): one promise length after it sent the newest round that
 * a quorum acknowledged, or after its election if there is none. A sole voter cannot lose its
 * quorum, however long it stalls.
 */
export function stepDownAt(core: Core, leadership: Leadership): Millis {
  if (core.tracker.isSoleVoter(core.id)) return Number.POSITIVE_INFINITY;
  return leadership.lease.lastQuorumAt + core.timing.promiseMs;
}

export function promiseToAsk(core: Core, { heardAt }: Leadership): Millis {
  if (core.tracker.isSoleVoter(core.id)) return core.timing.promiseMs;
  return promiseWithoutQuorum(core.timing, core.now - heardAt);
}

/** Starts a heartbeat round, with `core.now` as its send time. */
export function startRound(core: Core, leadership: Leadership): void {
  const { heartbeatMs } = core.timing;
  const promiseMs = promiseToAsk(core, leadership);
  const round = leadership.lease.start(core.now, promiseMs);
  leadership.heartbeatDueAt = core.now + heartbeatMs;
  leadership.reads.roundStarted(round);
  for (const peer of core.tracker.all) {
    if (peer.id === core.id) {
      peer.ackedRound = round;
      continue;
    }
    peer.firstHeartbeatAt ??= core.now;
    // The member may commit only up to `match`. Beyond that, its entries may be missing, or may
    // differ from the leader's.
    const commit = Math.min(peer.match, core.log.committed);
    core.messages.push({
      type: 'heartbeat',
      from: core.id,
      to: peer.id,
      term: core.term,
      round,
      promiseMs,
      commit,
    });
  }
  countAcks(core, leadership);
}

/** Updates the lease, reads and heartbeat timer from the newest round that a quorum has acked. */
function countAcks(core: Core, leadership: Leadership): void {
  const round = core.tracker.ackedRound();
  const before = leadership.lease.provenAt;
  leadership.lease.acknowledged(round);
  const { provenAt, lastRound, released } = leadership.lease;
  if (provenAt > before) leadership.heardAt = core.now;
  const isIdle = round === lastRound && round > 0 && !released;
  if (isIdle) leadership.heartbeatDueAt = provenAt + idleHeartbeatMs(core.timing);
  for (const read of leadership.reads.acknowledged(round)) core.readStates.push(read);
}

/** Handles a message of this term. */
export function stepLeader(core: Core, leadership: Leadership, m: Message): void {
  switch (m.type) {
    case 'heartbeat-reply':
      handleHeartbeatReply(core, leadership, m);
      return;
    case 'append-reply':
      handleAppendReply(core, leadership, m);
      catchUpTransferTarget(core, leadership);
      return;
    case 'append':
    case 'heartbeat':
    case 'snapshot':
      assert(false, `${m.from} and ${core.id} both lead term ${core.term}`);
      return;
    case 'vote':
    case 'pre-vote':
    case 'vote-reply':
    case 'pre-vote-reply':
    case 'timeout-now':
    case 'lease-release':
    case 'divergence':
      return;
    default:
      unreachable(m);
  }
}

function handleHeartbeatReply(core: Core, leadership: Leadership, m: HeartbeatReply): void {
  const peer = core.tracker.get(m.from);
  if (peer === undefined || m.from === core.id || m.round > leadership.lease.lastRound) return;
  const pauseMs = core.now - (peer.lastAckAt ?? Number.NEGATIVE_INFINITY);
  if (pauseMs > maxSteadyAckGap(core)) peer.steadySince = core.now;
  peer.lastHeardAt = core.now;
  peer.lastAckAt = core.now;
  peer.eligibility = m.eligibility;
  if (m.round > peer.ackedRound) {
    peer.ackedRound = m.round;
    countAcks(core, leadership);
  }
  resumeAppends(core, peer);
}

/**
 * A member counts as steady while the gaps between its heartbeat acks are no longer than this. The
 * leader could then keep its lease even if it needed that member for its quorum.
 */
export function maxSteadyAckGap({ timing }: Core): Millis {
  return timing.promiseMs / 2;
}

/** See `RawNode.readIndex`. */
export function readIndex(core: Core, context: number): ReadIndexResult {
  const { leadership } = core;
  if (leadership === null) return { ok: false, reason: 'not-leader' };
  const { lease, reads } = leadership;
  // Until the leader has committed an entry of its own term, its commit index may be behind what an
  // earlier leader committed.
  if (!hasCommittedOwnTerm(core, leadership) || lease.released || reads.full) {
    return { ok: false, reason: 'not-ready' };
  }
  reads.add(context, core.log.committed);
  return { ok: true };
}
