/**
 * Decides which of two members is the better holder for a Service VIP. The comparisons are tried in
 * order, and the first one in which the members differ decides. For example, if n1 is cordoned and
 * holds no VIP, while n2 is not cordoned and holds five, n2 is better: the cordon comes earlier in
 * the list than the number of VIPs.
 */

/** What placement knows about one member, for one VIP. */
export interface Candidate {
  /** Whether the member has a BGP session for the VIP's pool. True if the pool needs none. */
  readonly isRouted: boolean;
  /**
   * How reliably the member forwards the VIP's traffic (`Rank` in candidates.ts); lower is better.
   */
  readonly rank: number;
  /**
   * How many of the member's BGP sessions for the VIP's pool are down. If the pool has a gateway
   * that does not answer this member, that counts as one lost session.
   */
  readonly lostSessions: number;
  /**
   * The member's position in the list of members that should get this VIP first; lower is better. A
   * VIP should go back to a member that held it recently and still has its connections. So the most
   * recent such holder has 0, the one before has 1, and so on. When rebalancing moves the VIP, its
   * chosen destination has 0 instead. All members that are not in the list share one higher number.
   */
  readonly handoverPosition: number;
  readonly isCordoned: boolean;
  /** Whether the member's Node has the label that excludes it from load balancers. */
  readonly isExcluded: boolean;
  /**
   * The sum of the weights of the pool's `preferredNodeSelectors` that the member's Node matches.
   */
  readonly score: number;
  /** The number of VIPs that are assigned to the member. */
  readonly load: number;
}

export interface Criterion {
  /** Negative if the first candidate is better. */
  readonly compare: (a: Candidate, b: Candidate) => number;
  /** The reason that `holdfast service check` prints, after the words "because it". */
  readonly advantage: string;
}

const placementOrder: readonly Criterion[] = [
  {
    compare: (a, b) => Number(b.isRouted) - Number(a.isRouted),
    advantage: 'has a BGP session',
  },
  {
    compare: (a, b) => a.rank - b.rank,
    advantage: 'forwards more reliably',
  },
  {
    compare: (a, b) => a.lostSessions - b.lostSessions,
    advantage: "reaches more of the pool's routers",
  },
  {
    compare: (a, b) => a.handoverPosition - b.handoverPosition,
    advantage: "still has the VIP's connections",
  },
  {
    compare: (a, b) => Number(a.isCordoned) - Number(b.isCordoned),
    advantage: 'is not cordoned',
  },
  {
    compare: (a, b) => Number(a.isExcluded) - Number(b.isExcluded),
    advantage: 'is not excluded from load balancers',
  },
  {
    compare: (a, b) => b.score - a.score,
    advantage: "better matches the pool's preferredNodeSelectors",
  },
  {
    compare: (a, b) => a.load - b.load,
    advantage: 'holds fewer other VIPs',
  },
];

/** The first criterion by which the candidates differ. */
export function decidingCriterion(a: Candidate, b: Candidate): Criterion | undefined {
  for (const criterion of placementOrder) if (criterion.compare(a, b) !== 0) return criterion;
  return undefined;
}

export function isBetter(a: Candidate, b: Candidate): boolean {
  return (decidingCriterion(a, b)?.compare(a, b) ?? 0) < 0;
}
