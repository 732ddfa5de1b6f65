/** What a fault has cost the clients, apart from what no balancer can save. Pure. */
import { longestGap } from '../../test/lab/harness/gaps.ts';
import type { Attempt, ClientsReport } from './clients-child.ts';

/** The period from a server's stop signal to its exit, which ends its connections. */
export interface ServerEnd {
  readonly server: string;
  readonly from: number;
  readonly to: number;
}

export interface Verdict {
  /** Long-lived connections that ended although their server stayed up. */
  readonly lostStreams: number;
  readonly attempts: number;
  /** New connections that were refused, reset, or not answered at all. */
  readonly refused: number;
  /** Why, each once. */
  readonly reasons: readonly string[];
  /** New connections that were answered later than {@link WAIT_MS}. */
  readonly waited: number;
  readonly longestWaitMs: number;
  /** The longest time without an answer to a new connection. */
  readonly gapMs: number;
  /** From a server's end until the last of its long-lived connections has ended; 0 without any. */
  readonly resetMs: number;
}

/** Linux sends a packet again after 200 ms at the soonest, a connection's first one after 1 s. */
export const WAIT_MS = 200;

export function judge(
  { attempts, streamEnds }: ClientsReport,
  { faultAt, ends }: { readonly faultAt: number; readonly ends: readonly ServerEnd[] },
): Verdict {
  const felt = attempts.filter(({ at }) => at >= faultAt);
  const answered = felt.filter(({ server }) => server !== null);
  const refused = felt.filter((each) => each.server === null && !wasUnderWay(each, ends));
  const waits = answered.map(({ started, at }) => at - started);
  const resetDelays = streamEnds.flatMap(({ server, opened, at }) => {
    const cause = ends.findLast(
      (end) => end.server === server && opened <= end.to && at >= end.from,
    );
    return cause === undefined ? [] : at - cause.from;
  });
  const times = answered.map(({ at }) => at);
  return {
    lostStreams: streamEnds.length - resetDelays.length,
    resetMs: Math.max(0, ...resetDelays),
    attempts: felt.length,
    refused: refused.length,
    reasons: [...new Set(refused.map(({ reason = '' }) => reason))],
    waited: waits.filter((each) => each > WAIT_MS).length,
    longestWaitMs: waits.reduce((longest, each) => Math.max(longest, each), 0),
    gapMs: longestGap(times, { from: faultAt, to: Math.max(faultAt, ...times) }).lengthMs,
  };
}

/** Its server may have taken it, and ended before the answer. */
function wasUnderWay({ started, at }: Attempt, ends: readonly ServerEnd[]): boolean {
  return ends.some(({ from, to }) => started <= to && at >= from);
}
