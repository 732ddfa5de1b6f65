/** Adds the findings of other members to this host's status. Pure. */
import { type Finding, findingsOf, unclassified } from '../findings/finding.ts';
import { judge } from '../findings/verdict.ts';
import { bgpFaults } from './bgp.ts';
import { dataPathFaults } from './counts.ts';
import type { StatusDocument } from './document.ts';

/**
 * The findings in a member's status. An older agent sends no findings, only warnings as text, so
 * those are converted. Its first warning is the one that explains its verdict, and gets the
 * verdict's severity. Its other warnings count as advice.
 */
export function findingsIn({
  findings,
  warnings,
  verdict,
  self,
}: StatusDocument): readonly Finding[] {
  if (findings !== undefined) return findings;
  const first = verdict === 'healthy' ? 'advice' : verdict;
  return warnings.map((text, at) => ({
    ...unclassified(text, self.name, at > 0 ? 'advice' : first),
    scope: 'host',
  }));
}

export function withFindings(here: StatusDocument, more: readonly Finding[]): StatusDocument {
  if (more.length === 0) return here;
  // A member whose log has diverged from the leader's may also look unreachable to this follower.
  // The finding `member-unreachable` is dropped for such a member, because its remedy would
  // mislead.
  const diverged = more.filter(({ code }) => code === 'log-rolled-back').map((it) => it.subject);
  const own = findingsIn(here).filter(
    ({ code, subject }) => code !== 'member-unreachable' || !diverged.includes(subject),
  );
  return { ...here, ...judge([...own, ...more], here.self.name) };
}

/**
 * The findings that one member has made, but that concern the clients of all members. A member's
 * findings can arrive twice: in its own reply, and in the leader's reply, which repeats what the
 * member last sent to the leader. The leader's copy may be older, so it is used only for members
 * that did not reply themselves.
 *
 * @param voters the statuses of the voters that replied
 */
export function sharedFindings(here: StatusDocument, voters: readonly StatusDocument[]): Finding[] {
  const current = new Set([here, ...voters].map(({ self }) => self.name));
  return voters.flatMap(
    ({ self, findings, sharedFaults = [] }) =>
      findings?.filter(
        ({ shared, host }) => shared && (host === self.name || !current.has(host)),
      ) ?? sharedFaults.map((text) => unclassified(text, self.name, 'degraded')),
  );
}

/**
 * The faults in a member's data paths, BGP sessions and hooks. They are derived from fields that
 * even an older member's status has, and not from its `findings`.
 */
export function listedFaults({ self, frontends, bgp, hooks }: StatusDocument): Finding[] {
  const detections = [...dataPathFaults(self, frontends), ...bgpFaults(bgp?.sessions)];
  return [
    ...findingsOf(detections, { name: self.name }),
    ...(hooks?.failures ?? []).map((text) => unclassified(text, self.name, 'degraded')),
  ];
}
