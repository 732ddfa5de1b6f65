/** BGP sessions in the status document, and the remedy for each way that one fails. Pure. */

import type { BgpDownReason } from '../../routing/bgp/ports.ts';
import type { Detection } from '../findings/finding.ts';
import { isoTime } from '../spec/duration.ts';
import type { BgpSession, BgpStatus, StatusDocument } from './document.ts';
import type { StatusFacts } from './facts.ts';

const checkRouterLog = "check the router's log";
const checkPath = 'check the link, and the CPU load at both ends';
const remedies: Readonly<Record<BgpDownReason, string>> = {
  connecting: 'wait a few seconds',
  'no-reply': 'check the peer address, firewalls, and that both ends have the same MD5 password',
  refused: 'check that the router runs BGP and has this host as a neighbor',
  unreachable: 'check the peer address, the link and the route to it',
  'as-mismatch': "make localAs and peerAs match the router's configuration",
  'hold-timer-expired': checkPath,
  'bfd-down': checkPath,
  'closed-by-peer': checkRouterLog,
  'protocol-error': checkRouterLog,
  'local-error': 'fix this on the member, which retries automatically',
};

export interface BgpProblem {
  readonly message: string;
  readonly remedy: string;
}

/** This member's sessions. */
export function bgpStatus({ view, local }: StatusFacts): BgpStatus | undefined {
  if (view.state.spec.bgp === undefined) return undefined;
  const sessions = (local.bgpSessions ?? []).map(({ sinceWallMs, localAsn, peerAsn, ...rest }) => ({
    member: local.name,
    ...rest,
    localAs: localAsn,
    peerAs: peerAsn,
    since: isoTime(sinceWallMs),
  }));
  return { sessions, unknownMembers: [] };
}

export function bgpProblem({ peer, reason, detail, bfd, families }: BgpSession): BgpProblem | null {
  if (reason !== null) {
    // A newer member may report a reason that is unknown here.
    const remedy = remedies[reason] ?? checkRouterLog;
    return { message: `the BGP session with ${peer} is down: ${detail}`, remedy };
  }
  if (families.length === 0) {
    const remedy = 'activate IPv4 or IPv6 unicast for this neighbor on the router';
    return { message: `the BGP session with ${peer} has no usable address family`, remedy };
  }
  if (bfd !== 'down') return null;
  if (detail !== null) {
    const remedy = 'if a routing daemon on the member runs BFD, use `announce: route`';
    return { message: `BFD with ${peer} cannot start: ${detail}`, remedy };
  }
  return {
    message: `BFD with ${peer} is down, so the router detects failures slowly`,
    remedy: 'enable BFD on the router and allow UDP port 3784, or set multihop and allow 4784',
  };
}

/** The findings about the BGP sessions of one member. */
export function bgpFaults(sessions: readonly BgpSession[] = []): Detection[] {
  return sessions.flatMap((session) => {
    const problem = bgpProblem(session);
    return problem ? { code: 'bgp-session', subject: session.peer, ...problem } : [];
  });
}

/**
 * Adds the other members' BGP sessions to this host's status.
 *
 * @param others their statuses by member ID; null for a member that did not reply.
 */
export function withBgpSessionsOf(
  here: StatusDocument,
  others: ReadonlyMap<string, StatusDocument | null>,
): StatusDocument {
  if (here.bgp === undefined) return here;
  const sessions = here.members.flatMap(
    ({ id }) => (id === here.self.id ? here : others.get(id))?.bgp?.sessions ?? [],
  );
  const unknownMembers = here.members
    .filter(({ id }) => others.get(id) === null)
    .map(({ name }) => name);
  return { ...here, bgp: { sessions, unknownMembers } };
}
