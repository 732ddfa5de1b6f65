/**
 * Decides whether failed probes mean an outage of the VIP or a problem of this host. Pure.
 *
 * If this host also lost contact with the leader, either the leader failed or this host was cut
 * off. A failed leader causes an election, in which a candidate asks every voter. So a voter that
 * received no vote request during the outage was cut off.
 */

export interface Evidence {
  /** Why this host cannot use the VIP's link, or null. */
  readonly linkProblem: string | null;
  /** Heartbeats arrived during the outage, or this host is the leader. */
  readonly heardLeader: boolean;
  /** Whether other members reached the VIP meanwhile; null if unknown. */
  readonly othersReached: boolean | null;
  /** The leader and the term are unchanged. */
  readonly isSameTerm: boolean;
  /** This host received a vote request meanwhile, or is not a voter. */
  readonly sawElection: boolean;
}

/** Why the problem was local to this host; null if the VIP was down. */
export function localProblem(evidence: Evidence): string | null {
  const { linkProblem, heardLeader, othersReached, isSameTerm, sawElection } = evidence;
  if (linkProblem !== null) return `this host had no connectivity: ${linkProblem}`;
  if (heardLeader) return othersReached === true ? 'other members reached it' : null;
  if (sawElection) return null;
  return isSameTerm
    ? 'this host also lost contact with the holder, which remained the leader'
    : 'this host was partitioned from the others';
}
