/**
 * Leadership transfer (rule R8 in docs/design/lease.md). The leader brings the target's log up to
 * date, and asks the code that drives the core to remove the VIP. Only then does it send a
 * *release*, which cancels the members' promises not to vote, and tell the target to campaign. A
 * transfer can be abandoned before the release, but not after it.
 */
import { idleHeartbeatMs, TRANSFER_RECENCY_ROUNDS, type TransferResult } from '../config.ts';
import type { Core, Leadership } from '../core.ts';
import type { Progress } from '../log/progress.ts';
import { sendAppend } from '../log/replication.ts';
import { hasPendingConfChange } from '../membership/membership.ts';
import type { NodeId } from '../types.ts';

/** Starts a transfer to `to`. If `to` is the leader itself, cancels the transfer in progress. */
export function transferLeader(core: Core, to: NodeId): TransferResult {
  const { leadership } = core;
  if (leadership === null) return refused('this node is not the leader');
  if (leadership.lease.released) return refused('leadership was already transferred');
  if (to === core.id) {
    leadership.transfer = null;
    return { ok: true };
  }
  if (leadership.transfer?.to === to) return { ok: true };
  const fitness = checkTarget(core, leadership, to);
  if (!fitness.ok) return fitness;
  leadership.transfer = { to, giveUpAt: core.now + core.timing.promiseMs };
  catchUpTransferTarget(core, leadership);
  return { ok: true };
}

function checkTarget(core: Core, leadership: Leadership, to: NodeId): TransferResult {
  const peer = core.tracker.get(to);
  if (peer === undefined) return refused(`${to} is not a member`);
  if (!core.tracker.quorum.incoming.includes(to)) return refused(`${to} is not a voter`);
  if (hasPendingConfChange(core, leadership)) return refused('a membership change is pending');
  const silentMs = core.now - (peer.lastAckAt ?? Number.NEGATIVE_INFINITY);
  if (silentMs > TRANSFER_RECENCY_ROUNDS * idleHeartbeatMs(core.timing)) {
    const reason = `${to} did not respond within ${TRANSFER_RECENCY_ROUNDS} heartbeats`;
    return { ok: false, reason, isSilent: true };
  }
  if (peer.eligibility?.eligible !== true) {
    return refused(`${to} is not eligible: ${peer.eligibility?.reason ?? 'unknown'}`);
  }
  return { ok: true };
}

function refused(reason: string): TransferResult {
  return { ok: false, reason };
}

/** Whether the target has the whole log, so that only the VIP's removal is outstanding. */
export function wantsRelease(core: Core, leadership: Leadership): boolean {
  const target = transferTarget(core, leadership);
  return !leadership.lease.released && target?.match === core.log.lastIndex();
}

/** Sends the target what it lacks without waiting for the next round. */
export function catchUpTransferTarget(core: Core, leadership: Leadership): void {
  const target = transferTarget(core, leadership);
  if (target === undefined || leadership.lease.released) return;
  if (target.match < core.log.lastIndex()) sendAppend(core, target, false);
}

function transferTarget(core: Core, leadership: Leadership): Progress | undefined {
  return leadership.transfer === null ? undefined : core.tracker.get(leadership.transfer.to);
}

/**
 * Called once the VIP has been removed from the kernel. Ends the lease and notifies all members. In
 * a transfer, the node stays leader for now, and keeps telling the target to campaign. If no
 * transfer is in progress, it steps down at once.
 */
export function releaseLease(core: Core): void {
  const { leadership } = core;
  if (leadership === null || leadership.lease.released) return;
  leadership.lease.release();
  const { transfer } = leadership;
  // The target gets a full timeout, however long the VIP's removal took.
  if (transfer !== null) {
    leadership.transfer = { to: transfer.to, giveUpAt: core.now + core.timing.promiseMs };
  }
  repeatRelease(core, leadership);
  if (transfer === null) core.becomeFollower(core.term, null);
}

/**
 * Sends the release to all members. The target gets it in a `timeout-now` message, which tells it
 * to campaign. This is repeated at each heartbeat interval, because messages may be lost.
 */
export function repeatRelease(core: Core, leadership: Leadership): void {
  const release = { term: core.term, leader: core.id };
  leadership.heartbeatDueAt = core.now + core.timing.heartbeatMs;
  const target = leadership.transfer?.to;
  // The target is told first, to save time. The other members need not have the release before its
  // vote requests arrive, because those carry the release too.
  const peers = core.tracker.all.filter(({ id }) => id !== core.id);
  for (const peer of peers.sort((a, b) => Number(b.id === target) - Number(a.id === target))) {
    const type = peer.id === target ? 'timeout-now' : 'lease-release';
    core.messages.push({ type, from: core.id, to: peer.id, term: core.term, release });
  }
}

/**
 * Ends a transfer that has timed out. If the lease has not been released yet, this node stays
 * leader and accepts proposals again. If it has, the node steps down, and this returns true.
 */
export function expireTransfer(core: Core, leadership: Leadership): boolean {
  if (leadership.transfer === null || core.now < leadership.transfer.giveUpAt) return false;
  if (leadership.lease.released) {
    core.becomeFollower(core.term, null);
    return true;
  }
  leadership.transfer = null;
  return false;
}
