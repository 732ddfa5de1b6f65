/** Adds the findings of other members to this host's status. Pure. */
import { type Detection, type Finding, findingsOf } from '../findings/finding.ts';
import { judge } from '../findings/verdict.ts';
import { bgpFaults } from './bgp.ts';
import { dataPathFaults } from './counts.ts';
import type { StatusDocument } from './document.ts';

export function withFindings(here: StatusDocument, more: readonly Finding[]): StatusDocument {
  if (more.length === 0) return here;
  // A member whose log has diverged from the leader's may also look unreachable to this follower.
  // The finding `member-unreachable` is dropped for such a member, because its remedy would
  // mislead.
  const diverged = more.filter(({ code }) => code === 'log-rolled-back').map((it) => it.subject);
  const own = here.findings.filter(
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
  return voters.flatMap(({ self, findings }) =>
    findings.filter(({ shared, host }) => shared && (host === self.name || !current.has(host))),
  );
}

/**
 * The faults in a member's data paths, BGP sessions and hooks. They are not taken from its
 * `findings`, because those of a speaker's reply are not trusted, and have been dropped.
 */
export function listedFaults({ self, frontends, bgp, hooks }: StatusDocument): Finding[] {
  // The subject is the one that the member gives this failure, so that it is shown only once.
  const failedHooks = (hooks?.failures ?? []).map((message): Detection => {
    const [, subject = '*'] = / hook for (\S+) /.exec(message) ?? [];
    return { code: 'hook-failed', subject, message };
  });
  const detections = [...dataPathFaults(self, frontends), ...bgpFaults(bgp?.sessions)];
  return findingsOf([...detections, ...failedHooks], { name: self.name });
}
