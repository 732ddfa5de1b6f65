/**
 * The leader's side of log replication. To find where a follower's log matches its own, the leader
 * sends one append at a time (a *probe*). After a rejection, both sides skip whole terms, so the
 * number of probes is bounded by the number of terms in which the logs differ.
 */
import { assert } from '../../base/assert.ts';
import type { Core, Leadership } from '../core.ts';
import type { AppendReply } from '../message.ts';
import type { Entry, Index, NodeId, Term } from '../types.ts';
import { entryBytes } from './log.ts';
import type { Progress } from './progress.ts';

/** Sends each member the entries and the commit index that it lacks. Called once per Ready. */
export function flush(core: Core, leadership: Leadership): void {
  leadership.flushDue = false;
  const { committed } = core.log;
  for (const peer of core.tracker.all) {
    if (peer.id === core.id) continue;
    sendAppend(core, peer, peer.canBumpCommit(committed));
    // Send appends until the member has everything, or no more may be in flight.
    while (sendAppend(core, peer, false));
  }
}

/** Sends the next append, or a snapshot if its entries are compacted. False if nothing is sent. */
export function sendAppend(core: Core, peer: Progress, evenIfEmpty: boolean): boolean {
  if (peer.isPaused) return false;
  const prevTerm = core.log.term(peer.next - 1);
  if (prevTerm === undefined) return sendSnapshot(core, peer);
  const full = peer.state === 'replicate' && peer.inflights.full;
  const entries = full ? [] : core.log.entriesFrom(peer.next, core.config.maxMessageBytes);
  if (entries.length === 0 && !evenIfEmpty) return false;
  pushAppend(core, peer, prevTerm, entries);
  return true;
}

/**
 * Called after a heartbeat ack. If the member's log is behind, the appends in flight may have been
 * lost, so one more append is sent. It carries no entries in two cases:
 *
 * - In the state `replicate`, too many appends are already in flight.
 * - In the state `probe`, the last probe is unanswered. The member may have its entries already,
 *   and only be waiting for its disk before it replies.
 */
export function resumeAppends(core: Core, peer: Progress): void {
  const unanswered = peer.state === 'probe' && peer.isPaused;
  peer.resumeFlow();
  if (peer.match >= core.log.lastIndex() && peer.state !== 'probe') return;
  const prevTerm = core.log.term(peer.next - 1);
  if (unanswered && prevTerm !== undefined) pushAppend(core, peer, prevTerm, []);
  else sendAppend(core, peer, true);
}

function pushAppend(core: Core, peer: Progress, prevTerm: Term, entries: readonly Entry[]): void {
  const commit = core.log.committed;
  const prevIndex = peer.next - 1;
  core.messages.push({
    type: 'append',
    from: core.id,
    to: peer.id,
    term: core.term,
    prevIndex,
    prevTerm,
    entries,
    commit,
  });
  let bytes = 0;
  for (const entry of entries) bytes += entryBytes(entry);
  peer.sentEntries(entries.length, bytes);
  // The follower commits no further than this message's last entry.
  peer.sentCommit(Math.min(commit, prevIndex + entries.length));
}

function sendSnapshot(core: Core, peer: Progress): boolean {
  // A snapshot is large, so it is sent only to a member that has replied recently.
  const heardAt = peer.lastHeardAt;
  if (heardAt === null || core.now - heardAt > core.timing.promiseMs) return false;
  const snapshot = core.log.snapshot();
  assert(snapshot.meta.index >= peer.next - 1, 'the log is compacted beyond its snapshot');
  core.messages.push({ type: 'snapshot', from: core.id, to: peer.id, term: core.term, snapshot });
  peer.becomeSnapshot(snapshot.meta.index);
  return true;
}

/** Handles a reply to an append or a snapshot. */
export function handleAppendReply(core: Core, leadership: Leadership, m: AppendReply): void {
  const peer = core.tracker.get(m.from);
  if (peer === undefined || m.from === core.id) return;
  peer.lastHeardAt = core.now;
  if (m.rejected) {
    if (peer.maybeDecrease(m.index, lastPossibleMatch(core, m))) sendAppend(core, peer, true);
  } else if (m.index <= core.log.lastIndex() && recordAck(core, peer, m.index)) {
    maybeCommit(core);
    leadership.flushDue = true;
  }
}

/**
 * After a rejection, returns the last index at which the follower's log can match the leader's. The
 * follower's entries up to `hintIndex` have at most the term `hintTerm`, so the leader's entries
 * with a higher term cannot match and are skipped. A `hintTerm` of 0 means that the follower does
 * not know the term, and nothing is skipped.
 */
function lastPossibleMatch({ log }: Core, { hintIndex, hintTerm }: AppendReply): Index {
  return hintTerm === 0 ? hintIndex : log.findConflictByTerm(hintIndex, hintTerm).index;
}

/** Returns whether the acknowledgement changed the member's progress. */
function recordAck({ log }: Core, peer: Progress, index: Index): boolean {
  const advanced = peer.maybeUpdate(index);
  // Probing ends with any ack that is not outdated. The wait for a snapshot ends once the member
  // has everything before the leader's first entry, whether or not it came from that snapshot.
  const startsPipeline =
    (peer.state === 'probe' && index === peer.match) ||
    (peer.state === 'snapshot' && advanced && index >= log.firstIndex() - 1);
  if (startsPipeline) peer.becomeReplicate();
  return advanced || startsPipeline;
}

/** This node's own disk holds the log up to `index`. */
export function handleOwnAppend(core: Core, leadership: Leadership, index: number): void {
  const own = core.tracker.get(core.id);
  if (own?.maybeUpdate(index) && maybeCommit(core)) leadership.flushDue = true;
}

/**
 * Commits up to the last entry that a quorum has stored, but only if that entry is of the current
 * term. An entry of an older term can still be overwritten although a quorum has it (Figure 8 of
 * the Raft paper). It becomes committed together with a later entry of this term.
 */
export function maybeCommit(core: Core): boolean {
  return core.log.maybeCommit({ term: core.term, index: core.tracker.committed() });
}

/** The transport could not reach `id`, so appends in flight are probably lost. */
export function handleUnreachable(core: Core, id: NodeId): void {
  const peer = core.tracker.get(id);
  if (core.leadership !== null && peer?.state === 'replicate') peer.becomeProbe();
}

export function handleSnapshotStatus(core: Core, id: NodeId, ok: boolean): void {
  const peer = core.tracker.get(id);
  if (core.leadership === null || peer?.state !== 'snapshot') return;
  if (ok) peer.becomeProbe();
  else peer.snapshotFailed();
  // The next append waits for the member's reply or its next heartbeat ack.
  peer.pauseFlow();
}
