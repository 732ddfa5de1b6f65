/**
 * Compares members by their BGP sessions. A member's rank is the number of sessions that it lacks,
 * so lower is better. routing/agent/session-ranks.ts computes it. Pure.
 */
import type { RouteRank } from '../raft/types.ts';

/** The rank of a member that has no session at all. It is worse than lacking only some sessions. */
export const UNROUTED = 1_024;

/** The rank of a member that lacks no session. It is also assumed for one that reports no rank. */
export const bestRank: RouteRank = { current: 0, asHolder: 0, asSuccessor: 0 };

/** Whether a holder should give its VIP to this successor. */
export function outranks(successor: RouteRank = bestRank, holder: RouteRank = bestRank): boolean {
  return successor.asSuccessor < holder.asHolder;
}

/**
 * Whether a VIP can move from `holder` to `successor` without losing a route. A successor with no
 * session never qualifies, even if the holder has none either. A router may have kept the holder's
 * route after the session ended, and the successor could not replace that route.
 */
export function isNoWorse(successor: RouteRank = bestRank, holder: RouteRank = bestRank): boolean {
  return successor.asSuccessor < UNROUTED && successor.asSuccessor <= holder.asHolder;
}

/**
 * Whether `target` is a bad place for a VIP of `holder`. If it has no session, the VIP would lose
 * its route. If it lacks more sessions than the holder, the VIP would be moved back.
 */
export function lacksSessions(target: RouteRank = bestRank, holder: RouteRank = bestRank): boolean {
  return target.current > holder.current || target.current >= UNROUTED;
}

/** Identifies a pool's addresses of one family in a member's report. */
export function rankSubject(pool: string, address: string): string {
  return `${pool}/${address.includes(':') ? 6 : 4}`;
}
