/**
 * Encodes and decodes Raft messages. Decoding never throws: it returns either a message with
 * validated shape, bounds, sender and receiver, or the reason for rejecting it.
 */

import {
  RaftMessage,
  type Append as WireAppend,
  type Entry as WireEntry,
  EntryType as WireEntryType,
  type HistoryReport as WireHistory,
  type Release as WireRelease,
} from '../../../proto/gen/raft.ts';
import { assert, unreachable } from '../../base/assert.ts';
import { printable } from '../../base/words.ts';
import type {
  GrantRequest,
  HistoryReport,
  InstallSnapshot,
  Message,
  MessageType,
  Release,
  VipReport,
} from '../../raft/message.ts';
import { MAX_BACKERS, MAX_CHECKSUMS, MAX_REFUSALS } from '../../raft/message.ts';
import type { Entry, NodeId, RouteRank } from '../../raft/types.ts';
import {
  MAX_ENTRIES_PER_MESSAGE,
  MAX_ID_CHARS,
  MAX_REASON_CHARS,
  MESSAGE_FORMAT_VERSION,
} from '../limits.ts';

/** Every Raft message except a snapshot, which snapshot-codec.ts sends in chunks. */
export type WireableMessage = Exclude<Message, InstallSnapshot>;

export type MessageClass = 'control' | 'log' | 'snapshot';

export interface Invalid {
  /**
   * Why the message was rejected, as a code under which rejections are counted: `malformed`,
   * `newer-version`, `wrong-sender`, …
   */
  readonly invalid: string;
}

/** The stream's authenticated sender, and this node. */
export interface Route {
  readonly from: NodeId;
  readonly to: NodeId;
}

type Body = NonNullable<RaftMessage['body']>;

/** Which of the three streams a message takes. */
export function classOf(type: MessageType): MessageClass {
  if (type === 'append') return 'log';
  return type === 'snapshot' ? 'snapshot' : 'control';
}

export function encodeMessage(message: WireableMessage): Uint8Array {
  assert(Number.isSafeInteger(message.term), 'the term of a message is a safe integer');
  return RaftMessage.encode({
    formatVersion: MESSAGE_FORMAT_VERSION,
    from: message.from,
    to: message.to,
    term: message.term,
    body: encodeBody(message),
    history: encodeHistory(historyIn(message)),
  }).finish();
}

function historyIn(message: WireableMessage): HistoryReport | undefined {
  if (message.type === 'divergence') return message.report;
  return 'history' in message ? message.history : undefined;
}

function encodeHistory(report: HistoryReport | undefined): WireHistory | undefined {
  if (report === undefined) return undefined;
  const { position, ...rest } = report;
  const { index: entryIndex, term: entryTerm, checksums } = position;
  return { entryIndex, entryTerm, checksums: [...checksums], ...rest };
}

function decodeHistory(wire: WireHistory): HistoryReport {
  const { entryIndex, entryTerm, checksums, term, isIncomplete, isExcluded, disputes } = wire;
  const position = { index: entryIndex, term: entryTerm, checksums };
  return { position, term, isIncomplete, isExcluded, ...(disputes !== undefined && { disputes }) };
}

function encodeBody(message: WireableMessage): Body {
  switch (message.type) {
    case 'vote':
    case 'pre-vote': {
      const { lastIndex, lastTerm, priority } = message;
      const release = message.release ?? undefined;
      const preVote = message.type === 'pre-vote';
      return { $case: 'vote', value: { preVote, lastIndex, lastTerm, release, priority } };
    }
    case 'vote-reply':
    case 'pre-vote-reply': {
      const { granted, promiseRemainingMs, leaderlessMs = 0 } = message;
      const preVote = message.type === 'pre-vote-reply';
      return { $case: 'voteReply', value: { preVote, granted, promiseRemainingMs, leaderlessMs } };
    }
    case 'append': {
      const entries = message.entries.map(encodeEntry);
      const prevChecksums = [...(message.prevChecksums ?? [])];
      return { $case: 'append', value: { ...message, entries, prevChecksums } };
    }
    case 'append-reply':
      return { $case: 'appendReply', value: message };
    case 'heartbeat':
      return {
        $case: 'heartbeat',
        value: {
          ...message,
          grant: message.grant,
          notice: message.notice && { ...message.notice, keep: [...message.notice.keep] },
          wantsStandby: message.wantsStandby === true,
        },
      };
    case 'heartbeat-reply': {
      const { eligible, reason, code, routeRank } = message.eligibility;
      const request = message.grantRequest;
      const proxy = request?.proxy && { ...request.proxy, unserved: [...request.proxy.unserved] };
      const grantRequest = request && {
        ...request,
        refuses: [...request.refuses],
        vips: request.vips && {
          standingBy: [...request.vips.standingBy],
          connected: [...request.vips.connected],
          unused: [...(request.vips.unused ?? [])],
          bypassed: [...(request.vips.bypassed ?? [])],
          untranslated: [...(request.vips.untranslated ?? [])],
        },
        proxy,
        poolRanks: [...(request.poolRanks ?? [])],
      };
      const short = reason.slice(0, MAX_REASON_CHARS);
      return {
        $case: 'heartbeatReply',
        value: { round: message.round, eligible, reason: short, code, routeRank, grantRequest },
      };
    }
    case 'timeout-now':
      return { $case: 'timeoutNow', value: message.release };
    case 'lease-release':
      return { $case: 'leaseRelease', value: message.release };
    case 'divergence':
      return { $case: 'divergence', value: { backers: [...(message.backers ?? [])] } };
    default:
      return unreachable(message);
  }
}

function encodeEntry(entry: Entry): WireEntry {
  const type = entry.type === 'normal' ? WireEntryType.NORMAL : WireEntryType.CONF_CHANGE;
  return { index: entry.index, term: entry.term, type, data: entry.data };
}

/** The message in `bytes`, if it is one that `route.from` may send to `route.to`. */
export function decodeMessage(bytes: Uint8Array, route: Route): WireableMessage | Invalid {
  let wire: RaftMessage;
  try {
    wire = RaftMessage.decode(bytes);
  } catch {
    return { invalid: 'malformed' };
  }
  if (wire.formatVersion > MESSAGE_FORMAT_VERSION) return { invalid: 'newer-version' };
  if (wire.formatVersion < 1) return { invalid: 'malformed' };
  if (wire.from !== route.from || wire.from === route.to) return { invalid: 'wrong-sender' };
  if (wire.to !== route.to) return { invalid: 'wrong-receiver' };
  if (wire.body === undefined) return { invalid: 'unknown-type' };
  if ((wire.history?.checksums.length ?? 0) > MAX_CHECKSUMS) return { invalid: 'too-long' };
  const envelope = { from: wire.from, to: wire.to, term: wire.term };
  const history = wire.history && decodeHistory(wire.history);
  if (wire.body.$case === 'divergence') {
    if (history === undefined) return { invalid: 'malformed' };
    const { backers } = wire.body.value;
    if (backers.length > MAX_BACKERS) return { invalid: 'too-long' };
    const notice = { ...envelope, type: 'divergence', report: history } as const;
    return backers.length > 0 ? { ...notice, backers } : notice;
  }
  const isReply = wire.body.$case.endsWith('Reply');
  return decodeBody(isReply && history ? { ...envelope, history } : envelope, wire.body);
}

interface Envelope extends Route {
  readonly term: number;
  readonly history?: HistoryReport;
}

function decodeBody(
  envelope: Envelope,
  body: Exclude<Body, { $case: 'divergence' }>,
): WireableMessage | Invalid {
  switch (body.$case) {
    case 'vote': {
      const { preVote, lastIndex, lastTerm, priority } = body.value;
      if (!validRelease(body.value.release)) return { invalid: 'bad-release' };
      if (lastTerm > envelope.term) return { invalid: 'bad-terms' };
      const release = body.value.release ?? null;
      const type = preVote ? 'pre-vote' : 'vote';
      return { ...envelope, type, lastIndex, lastTerm, release, priority };
    }
    case 'voteReply': {
      const { granted, promiseRemainingMs, leaderlessMs, preVote } = body.value;
      if (![promiseRemainingMs, leaderlessMs].every(validDuration))
        return { invalid: 'bad-duration' };
      const type = preVote ? 'pre-vote-reply' : 'vote-reply';
      const leaderless = leaderlessMs > 0 && { leaderlessMs };
      return { ...envelope, type, granted, promiseRemainingMs, ...leaderless };
    }
    case 'append':
      return decodeAppend(envelope, body.value);
    case 'appendReply': {
      const { index, rejected, hintIndex, hintTerm } = body.value;
      return { ...envelope, type: 'append-reply', index, rejected, hintIndex, hintTerm };
    }
    case 'heartbeat': {
      const { round, promiseMs, commit, grant, notice, wantsStandby } = body.value;
      if (notice && notice.keep.length > MAX_REFUSALS) return { invalid: 'too-long' };
      if (grant && !(validDuration(grant.lengthMs) && Number.isFinite(grant.askedAt))) {
        return { invalid: 'bad-duration' };
      }
      if (!validDuration(promiseMs)) return { invalid: 'bad-duration' };
      const optional = {
        ...(grant && { grant }),
        ...(notice && { notice }),
        ...(wantsStandby && { wantsStandby }),
      };
      return { ...envelope, type: 'heartbeat', round, promiseMs, commit, ...optional };
    }
    case 'heartbeatReply': {
      const { round, eligible, reason, code, routeRank, grantRequest } = body.value;
      if (grantRequest !== undefined && !validGrantRequest(grantRequest))
        return { invalid: 'bad-grant-request' };
      if (reason.length > MAX_REASON_CHARS || !isWord(code ?? '')) return { invalid: 'too-long' };
      return {
        ...envelope,
        type: 'heartbeat-reply',
        round,
        eligibility: {
          eligible,
          reason: printable(reason, MAX_REASON_CHARS),
          ...(code !== undefined && { code }),
          ...(routeRank && isOrdered(routeRank) && { routeRank }),
        },
        ...(grantRequest && { grantRequest: withoutEmptyFields(grantRequest) }),
      };
    }
    case 'timeoutNow':
      return validRelease(body.value)
        ? { ...envelope, type: 'timeout-now', release: body.value }
        : { invalid: 'bad-release' };
    case 'leaseRelease':
      return validRelease(body.value)
        ? { ...envelope, type: 'lease-release', release: body.value }
        : { invalid: 'bad-release' };
    default:
      return unreachable(body);
  }
}

function decodeAppend(envelope: Envelope, wire: WireAppend): WireableMessage | Invalid {
  const { prevIndex, prevTerm, prevChecksums, commit } = wire;
  if (prevChecksums.length > MAX_CHECKSUMS) return { invalid: 'too-long' };
  if (wire.entries.length > MAX_ENTRIES_PER_MESSAGE) return { invalid: 'too-many-entries' };
  const entries: Entry[] = [];
  let term = prevTerm;
  for (const entry of wire.entries) {
    if (entry.index !== prevIndex + entries.length + 1) return { invalid: 'bad-indices' };
    if (entry.term < term) return { invalid: 'bad-terms' };
    const type = entryTypes.get(entry.type);
    if (type === undefined) return { invalid: 'unknown-entry-type' };
    term = entry.term;
    // Copy the entry's data. A view into the receive buffer would keep the whole message in memory
    // for as long as the entry stays in the log.
    entries.push({ index: entry.index, term, type, data: new Uint8Array(entry.data) });
  }
  if (term > envelope.term) return { invalid: 'bad-terms' };
  if (!Number.isSafeInteger(prevIndex + entries.length)) return { invalid: 'bad-indices' };
  const optional = prevChecksums.length > 0 && { prevChecksums };
  return { ...envelope, type: 'append', prevIndex, prevTerm, entries, commit, ...optional };
}

const entryTypes: ReadonlyMap<number, Entry['type']> = new Map([
  [WireEntryType.NORMAL, 'normal'],
  [WireEntryType.CONF_CHANGE, 'conf-change'],
]);

/**
 * A message with a longer duration than this is rejected. No valid duration, such as the time for
 * which a voter promises not to elect another leader, comes near a minute. The Raft core checks
 * each duration more strictly.
 */
const MAX_DURATION_MS = 60_000;

function validDuration(durationMs: number): boolean {
  return durationMs >= 0 && durationMs <= MAX_DURATION_MS;
}

/**
 * Whether the text is short, printable ASCII. Addresses, pool names and codes from a peer must be,
 * because they are logged and shown.
 */
function isWord(text: string): boolean {
  return /^[ -~]{0,256}$/.test(text);
}

/**
 * A route rank counts the BGP sessions that a member lacks, so lower is better. A member reports
 * three: its current rank, the rank that applies while it holds a VIP, and the rank that applies
 * when it would take a VIP over. They must be ordered so as to favor the present holder. Otherwise
 * a VIP could move back and forth between two members.
 */
function isOrdered({ asHolder, current, asSuccessor }: RouteRank): boolean {
  return asHolder <= current && current <= asSuccessor;
}

function withoutEmptyFields({
  poolRanks = [],
  vips,
  usesConntrack,
  ...request
}: GrantRequest): GrantRequest {
  const ranks = poolRanks.map(({ isOnLink, ...rank }) => ({
    ...rank,
    ...(isOnLink && { isOnLink }),
  }));
  return {
    ...request,
    ...(ranks.length > 0 && { poolRanks: ranks }),
    ...(vips && { vips: withoutEmptyLists(vips) }),
    ...(usesConntrack !== undefined && { usesConntrack }),
  };
}

function withoutEmptyLists({
  unused = [],
  bypassed = [],
  untranslated = [],
  ...report
}: VipReport): VipReport {
  return {
    ...report,
    ...(unused.length > 0 && { unused }),
    ...(bypassed.length > 0 && { bypassed }),
    ...(untranslated.length > 0 && { untranslated }),
  };
}

function validGrantRequest(request: GrantRequest): boolean {
  const { incarnation, askedAt, refuses, proxy, poolRanks = [] } = request;
  const lists = [refuses, proxy?.unserved ?? [], poolRanks.map(({ subject }) => subject)];
  if (request.vips) lists.push(...Object.values(request.vips));
  return (
    Number.isFinite(incarnation + askedAt) &&
    isWord(proxy?.health ?? '') &&
    poolRanks.every(isOrdered) &&
    lists.every((list) => list.length <= MAX_REFUSALS && list.every(isWord))
  );
}

function validRelease(release: WireRelease | Release | undefined): boolean {
  if (release === undefined) return true;
  return release.leader.length > 0 && release.leader.length <= MAX_ID_CHARS;
}
