/**
 * Membership changes. A change takes effect when its entry is applied, which is safe under three
 * conditions: a node with an unapplied change does not campaign; a leader proposes no change before
 * it has committed in its own term; and no change is proposed before the previous one is applied.
 *
 * A leader that proposes its own removal from the voters appends nothing after that entry. Until
 * the remaining voters learn that the entry is committed, they may need the old leader's vote to
 * elect a new one. If its log were longer than theirs, it would always refuse that vote.
 */

import type { ProposeResult } from '../config.ts';
import type { Core, Leadership } from '../core.ts';
import { ConfChangeError } from '../errors.ts';
import { appendEntry, hasCommittedOwnTerm, propose } from '../log/proposal.ts';
import { maybeCommit } from '../log/replication.ts';
import type { ConfChange, MemberConfig, NodeId } from '../types.ts';
import { changed, isJoint, leaveJoint } from './confchange.ts';

/** The payload of the entry by which a leader leaves a joint configuration automatically. */
export const autoLeaveData = new Uint8Array(0);

/** Whether a change is proposed but not yet applied. */
export function hasPendingConfChange(core: Core, leadership: Leadership): boolean {
  return core.unappliedConfChanges.length > 0 || leadership.pendingConfIndex > core.log.handed;
}

/** See `RawNode.proposeConfChange`. */
export function proposeConfChange(core: Core, change: ConfChange, data: Uint8Array): ProposeResult {
  const { leadership, leader } = core;
  if (leadership === null) return { ok: false, reason: 'not-leader', leader };
  if (!hasCommittedOwnTerm(core, leadership)) return { ok: false, reason: 'not-ready', leader };
  if (hasPendingConfChange(core, leadership)) {
    return { ok: false, reason: 'conf-change-pending', leader };
  }
  let next: MemberConfig;
  try {
    next = changed(core.tracker.config, change);
  } catch (error) {
    if (!(error instanceof ConfChangeError)) throw error;
    return { ok: false, reason: 'invalid-change', leader, detail: error.message };
  }
  const result = propose(core, 'conf-change', data);
  if (result.ok) {
    leadership.pendingConfIndex = result.index;
    leadership.retiring = !votesIn(next, core.id);
  }
  return result;
}

function votesIn(config: MemberConfig, id: NodeId): boolean {
  return config.voters.includes(id) || config.votersOutgoing.includes(id);
}

function sameVoters(left: MemberConfig, right: MemberConfig): boolean {
  const same = (key: 'voters' | 'votersOutgoing'): boolean =>
    left[key].length === right[key].length && left[key].every((id) => right[key].includes(id));
  return same('voters') && same('votersOutgoing');
}

/** See `RawNode.applyConfChange`. */
export function applyConfChange(core: Core, change: ConfChange): MemberConfig {
  const index = core.unappliedConfChanges.shift();
  // A snapshot received in the meantime already includes this change.
  if (index === undefined || index <= core.restoredIndex) return core.tracker.config;
  const before = core.tracker.config;
  const config = changed(before, change);
  core.tracker.setConfig(config, core.log.lastIndex());
  const { leadership } = core;
  if (leadership === null) return config;
  if (!core.tracker.isVoter(core.id)) {
    core.becomeFollower(core.term, null);
    return config;
  }
  // `reconsider` cuts the lease to what the new voters have promised. As a side effect, it discards
  // any time by which the standby thread has extended the lease while the main thread was busy
  // (rule R15 in docs/design/lease.md). So it is skipped if only learners have changed.
  if (!sameVoters(before, config)) leadership.lease.reconsider(core.tracker.ackedRound());
  if (leadership.transfer !== null && !config.voters.includes(leadership.transfer.to)) {
    leadership.transfer = null;
  }
  // If the quorum has become smaller, more entries may count as committed now. New members also
  // need their first append.
  maybeCommit(core);
  leadership.flushDue = true;
  maybeAutoLeave(core);
  return config;
}

/** See `RawNode.rejectConfChange`. */
export function rejectConfChange(core: Core): void {
  core.unappliedConfChanges.shift();
  if (core.leadership !== null) core.leadership.retiring = false;
  maybeAutoLeave(core);
}

/**
 * Proposes the end of a joint configuration, if it has `autoLeave` set and no change is pending.
 */
export function maybeAutoLeave(core: Core): void {
  const { leadership } = core;
  if (leadership === null || !isJoint(core.tracker.config) || !core.tracker.config.autoLeave)
    return;
  if (leadership.lease.released || hasPendingConfChange(core, leadership)) return;
  if (!hasCommittedOwnTerm(core, leadership)) return;
  const entry = appendEntry(core, leadership, 'conf-change', autoLeaveData);
  leadership.pendingConfIndex = entry.index;
  leadership.retiring = !votesIn(leaveJoint(core.tracker.config), core.id);
}
