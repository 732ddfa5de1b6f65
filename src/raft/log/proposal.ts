/** Appends proposals to the leader's log, or refuses them. */
import type { ProposeResult } from '../config.ts';
import type { Core, Leadership } from '../core.ts';
import type { Entry, EntryType } from '../types.ts';

/** Appends one entry to the leader's log. It is sent to the followers with the next `Ready`. */
export function appendEntry(
  core: Core,
  leadership: Leadership,
  type: EntryType,
  data: Uint8Array,
): Entry {
  const entry: Entry = { index: core.log.lastIndex() + 1, term: core.term, type, data };
  core.log.append([entry]);
  leadership.uncommittedBytes += data.length;
  leadership.flushDue = true;
  return entry;
}

/** See `RawNode.propose`. */
export function propose(core: Core, type: EntryType, data: Uint8Array): ProposeResult {
  const { leadership, leader } = core;
  if (leadership === null) return { ok: false, reason: 'not-leader', leader };
  if (leadership.transfer !== null || leadership.lease.released) {
    return { ok: false, reason: 'transferring', leader };
  }
  if (leadership.retiring) return { ok: false, reason: 'conf-change-pending', leader };
  const size = leadership.uncommittedBytes + data.length;
  // While nothing is uncommitted, a proposal of any size is admitted. Without this exception, a
  // single proposal that is larger than the limit could never be accepted.
  if (leadership.uncommittedBytes > 0 && size > core.config.maxUncommittedBytes) {
    return { ok: false, reason: 'too-much-uncommitted', leader };
  }
  const { index, term } = appendEntry(core, leadership, type, data);
  return { ok: true, index, term };
}

/**
 * Whether the leader has committed an entry of its own term. Before that, it may not know the
 * latest commit index or configuration.
 */
export function hasCommittedOwnTerm(core: Core, leadership: Leadership): boolean {
  return core.log.committed >= leadership.ownTermIndex;
}
