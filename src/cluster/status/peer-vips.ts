/**
 * Completes this host's view of the VIPs with what the other members reply to a status request:
 * whether the leader holds them, and the outages that this host missed. Pure.
 */

import type { Millis } from '../../base/clock.ts';
import { hasManyBackends, MANY_VIPS } from '../../base/thresholds.ts';
import { type Finding, findingOf } from '../findings/finding.ts';
import type { StatusDocument, UnansweredStatus, VipStatus } from './document.ts';
import { withFindings } from './peer-findings.ts';

type Outage = UnansweredStatus['newest'][number];

/** How many outages a status lists. */
export const LISTED_OUTAGES = 5;
/**
 * Another member's record of an outage counts only if it exceeds this host's record by this much.
 * Smaller differences are normal, because members time an outage differently and their clocks
 * differ.
 */
const TOLERANCE_MS: Millis = 500;
const DAY_MS: Millis = 86_400_000;

/**
 * Whether to ask the other members about the VIPs. With a large spec this is skipped, because the
 * reply would be too much work for every member.
 */
export function needsPeerVips({ vips, frontends }: StatusDocument): boolean {
  return vips.length > 0 && vips.length <= MANY_VIPS && !hasManyBackends(frontends);
}

/** @param replies the statuses of the members that replied */
export function withPeerVips(
  here: StatusDocument,
  replies: readonly StatusDocument[],
  wallNowMs: number,
): StatusDocument {
  const peers = replies.map(({ self, cluster, vips }) => ({
    name: self.name,
    isLeader: self.name === here.cluster.leader && cluster.term === here.cluster.term,
    vips: new Map(vips.map((vip) => [vip.address, vip])),
  }));
  const leader = peers.find(({ isLeader }) => isLeader);
  const faults: Finding[] = [];
  const vips = here.vips.map((own): VipStatus => {
    const { address, holder } = own;
    const records = peers.flatMap(({ name, vips }) => {
      const record = vips.get(address)?.unanswered;
      return record == null ? [] : [{ name, record }];
    });
    const vip = own.unanswered
      ? { ...own, unanswered: withMissedOutages(own.unanswered, records, wallNowMs) }
      : own;
    const theirs = leader?.vips.get(address);
    // An ECMP VIP is exempt from this fault, because the other members announce it even if the
    // leader does not.
    if (holder === null || own.ecmp || theirs?.holder !== null) return vip;
    const message = `${holder} is the leader but does not hold ${address}: ${theirs.reason}`;
    faults.push(findingOf({ code: 'vip-not-held', subject: address, message }, { name: holder }));
    return { ...vip, holder: null, since: null };
  });
  return withFindings({ ...here, vips }, faults);
}

/**
 * Adds the outages that this host missed while its agent was not running. They are taken from the
 * one member that recorded the most downtime in that time.
 */
function withMissedOutages(
  own: UnansweredStatus,
  peers: readonly { readonly name: string; readonly record: UnansweredStatus }[],
  wallNowMs: number,
): UnansweredStatus {
  const { incompleteBefore: startedAt, ...rest } = own;
  if (startedAt === undefined) return own;
  const [missed = []] = peers
    .map(({ name, record }) =>
      record.newest
        .map((outage) => ({ outage, name, ms: missedMs(outage, own, startedAt) }))
        .filter(({ ms }) => ms > TOLERANCE_MS),
    )
    .sort((one, other) => total(other) - total(one));
  const within = (days: number): Millis =>
    total(missed.filter(({ outage }) => wallNowMs - Date.parse(outage.at) < days * DAY_MS));
  const newest = [
    ...own.newest.filter((each) => !missed.some(({ outage }) => overlapMs(each, outage) > 0)),
    ...missed.map(({ outage, name }) => ({
      ...outage,
      reason: `${outage.reason} (recorded by ${name})`,
    })),
  ];
  // The merged record is complete if some other member has observed without a gap, because its
  // agent never restarted, and began to do so before this host's agent started.
  const isCovered = peers.some(
    ({ record }) => record.incompleteBefore === undefined && record.since < startedAt,
  );
  const [incompleteBefore = startedAt] = [
    startedAt,
    ...peers.flatMap(({ record }) => record.incompleteBefore ?? []),
  ].sort();
  return {
    ...rest,
    dayMs: own.dayMs + within(1),
    weekMs: own.weekMs + within(7),
    monthMs: own.monthMs + within(30),
    newest: newest.sort((one, other) => other.at.localeCompare(one.at)).slice(0, LISTED_OUTAGES),
    ...(!isCovered && { incompleteBefore }),
  };
}

/** The part of another member's outage before `startedAt` that is not in this host's record. */
function missedMs(outage: Outage, own: UnansweredStatus, startedAt: string): Millis {
  const [from, to] = spanOf(outage);
  // This host lists only its latest outages, but its totals include older ones. An outage from
  // before the list may thus be counted already, and is not added.
  const oldestListed = own.newest[LISTED_OUTAGES - 1];
  const listedFrom = oldestListed === undefined ? own.since : oldestListed.at;
  if (to < Date.parse(listedFrom) || from >= Date.parse(startedAt)) return 0;
  return outage.forMs - own.newest.reduce((sum, each) => sum + overlapMs(each, outage), 0);
}

function spanOf({ at, forMs }: Outage): readonly [from: number, to: number] {
  return [Date.parse(at), Date.parse(at) + forMs];
}

function overlapMs(one: Outage, other: Outage): Millis {
  const [[from, to], [otherFrom, otherTo]] = [spanOf(one), spanOf(other)];
  return Math.max(0, Math.min(to, otherTo) - Math.max(from, otherFrom));
}

function total(items: readonly { readonly ms: Millis }[]): Millis {
  return items.reduce((sum, { ms }) => sum + ms, 0);
}
