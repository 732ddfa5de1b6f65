/**
 * The follower: appends the leader's entries and acknowledges its heartbeats. Before it sends an
 * ack, it makes the promise that the heartbeat asks for (R1). It also waits until the length of its
 * longest running promise is on disk, so that it can keep that promise after a restart (R2).
 *
 * A *promise* is a follower's commitment to the leader not to vote for a time E after a heartbeat.
 * The leader's lease rests on these promises. The rules (R1, R2, …) are in docs/design/lease.md.
 */
import { assert, unreachable } from '../../base/assert.ts';
import type { Core } from '../core.ts';
import { isPromiseInBounds } from '../lease.ts';
import { restore } from '../membership/confchange.ts';
import type { Append, Heartbeat, InstallSnapshot, LeaseRelease, Message } from '../message.ts';
import type { NodeId } from '../types.ts';
import { campaign, mayCampaign } from './candidate.ts';

const justStarted = { eligible: false, reason: 'it has just started' } as const;

/** Handles a message of this term. A candidate that hears from a leader becomes a follower. */
export function stepFollower(core: Core, m: Message): void {
  switch (m.type) {
    case 'heartbeat':
      follow(core, m.from);
      handleHeartbeat(core, m);
      return;
    case 'append':
      follow(core, m.from);
      core.refreshElectionTimer();
      handleAppend(core, m);
      return;
    case 'snapshot':
      follow(core, m.from);
      core.refreshElectionTimer();
      handleSnapshot(core, m);
      return;
    case 'timeout-now':
      if (m.release.term === core.term && mayCampaign(core)) campaign(core);
      return;
    case 'lease-release':
      handleLeaseRelease(core, m);
      return;
    case 'vote':
    case 'pre-vote':
    case 'vote-reply':
    case 'pre-vote-reply':
    case 'append-reply':
    case 'heartbeat-reply':
    case 'divergence':
      return;
    default:
      unreachable(m);
  }
}

function follow(core: Core, leader: NodeId): void {
  assert(
    core.leader === null || core.leader === leader,
    `${core.leader} and ${leader} both lead term ${core.term}`,
  );
  if (core.role !== 'follower') core.becomeFollower(core.term, leader);
  core.leader = leader;
  core.leaderSeenAt = core.now;
}

function handleHeartbeat(core: Core, m: Heartbeat): void {
  // The heartbeat gets neither a promise nor an ack if it asks for a promise whose length is out of
  // bounds (R3), or if its leader has already given up its lease (R8).
  if (!isPromiseInBounds(m.promiseMs) || core.isReleased(m.term, m.from)) return;
  core.refreshElectionTimer(m.promiseMs);
  core.promise.make(core.now + m.promiseMs, m.term, m.from);
  const longest = core.promise.recordAck(core.now, m.promiseMs);
  core.promiseMaxMs = Math.max(longest, core.timing.longestPromiseMs ?? 0);
  core.log.commitTo(m.commit);
  core.sendReply({
    type: 'heartbeat-reply',
    from: core.id,
    to: m.from,
    term: core.term,
    round: m.round,
    // After a restart, a member cannot campaign until any promise that it made before has ended
    // (R2). Meanwhile it reports that it cannot hold a VIP. If the leader handed over to it in that
    // time, the VIP would be down until the member could campaign.
    eligibility: core.promise.isBoundByRestart(core.now) ? justStarted : core.eligibility,
  });
}

function handleAppend(core: Core, m: Append): void {
  const { log } = core;
  const slice = { prev: { term: m.prevTerm, index: m.prevIndex }, entries: m.entries };
  // If an append begins below the commit index, the logs are not compared, and the reply says that
  // they match up to the commit index. Raft guarantees that every leader has the committed entries.
  // The guarantee fails only if a disk was restored to an earlier state, which cluster/history
  // detects separately.
  const matched = m.prevIndex < log.committed ? log.committed : log.maybeAppend(slice, m.commit);
  if (matched === undefined) reject(core, m);
  else accept(core, m.from, matched);
}

/** Rejects an append, with a hint: the last position at which the two logs can still match. */
function reject(core: Core, m: Append): void {
  const { log } = core;
  const hint = log.findConflictByTerm(Math.min(m.prevIndex, log.lastIndex()), m.prevTerm);
  core.sendLogReply({
    type: 'append-reply',
    from: core.id,
    to: m.from,
    term: core.term,
    index: m.prevIndex,
    rejected: true,
    hintIndex: hint.index,
    hintTerm: hint.term,
  });
}

function accept(core: Core, leader: NodeId, index: number): void {
  core.sendLogReply({
    type: 'append-reply',
    from: core.id,
    to: leader,
    term: core.term,
    index,
    rejected: false,
    hintIndex: 0,
    hintTerm: 0,
  });
}

function handleSnapshot(core: Core, m: InstallSnapshot): void {
  const { log } = core;
  const { meta } = m.snapshot;
  if (meta.index > log.committed) {
    if (log.matches(meta)) {
      // The log already contains the snapshot's entries, so only the commit index advances.
      log.commitTo(meta.index);
    } else {
      log.restore(m.snapshot);
      core.restoredIndex = meta.index;
      core.tracker.setConfig(restore(meta.config), meta.index);
    }
  }
  accept(core, m.from, log.committed);
}

/** The leader has released the lease. Campaigns soon, in case no transfer target takes over. */
function handleLeaseRelease(core: Core, m: LeaseRelease): void {
  if (core.role !== 'follower' || !core.isReleased(core.term, m.from)) return;
  const { heartbeatMs, jitterMs, promiseMs } = core.timing;
  const penalty = core.eligibility.eligible ? 0 : promiseMs / 2;
  core.leader = null;
  core.retryElectionIn(heartbeatMs + core.config.rng() * jitterMs + penalty);
}
