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
  /** From the fault until the last new connection began that was refused or late. */
  readonly troubleMs: number;
  /** The longest time without an answer to a new connection. */
  readonly gapMs: number;
  /** From a server's end until the last of its long-lived connections has ended; 0 without any. */
  readonly resetMs: number;
}

/** Linux sends a packet again after 200 ms at the soonest, a connection's first one after 1 s. */
export const WAIT_MS = 200;

export interface Faults {
  readonly faultAt: number;
  readonly ends: readonly ServerEnd[];
  /** The periods in which a server had no etcd. Its stand-in answers, but a real one would fail. */
  readonly unready?: readonly ServerEnd[];
}

export function judge(
  { attempts, streamEnds }: ClientsReport,
  { faultAt, ends, unready = [] }: Faults,
): Verdict {
  const isUnready = ({ server, started }: Attempt): boolean =>
    unready.some((it) => it.server === server && started > it.from && started < it.to);
  const felt = attempts
    .filter(({ at }) => at >= faultAt)
    .map((each) => (isUnready(each) ? { ...each, server: null, reason: 'no etcd' } : each));
  const answered = felt.filter(({ server }) => server !== null);
  const refused = felt.filter((each) => each.server === null && !wasUnderWay(each, ends));
  const waits = answered.map(({ started, at }) => at - started);
  const resetDelays = streamEnds.flatMap(({ server, opened, at }) => {
    const cause = ends.findLast(
      (end) => end.server === server && opened <= end.to && at >= end.from,
    );
    return cause === undefined ? [] : at - cause.from;
  });
  const late = answered.filter(({ started, at }) => at - started > WAIT_MS);
  const troubleEnd = [...refused, ...late].reduce((at, it) => Math.max(at, it.started), faultAt);
  const times = answered.map(({ at }) => at);
  return {
    lostStreams: streamEnds.length - resetDelays.length,
    resetMs: Math.max(0, ...resetDelays),
    attempts: felt.length,
    refused: refused.length,
    reasons: [...new Set(refused.map(({ reason = '' }) => reason))],
    waited: late.length,
    troubleMs: troubleEnd - faultAt,
    longestWaitMs: waits.reduce((longest, each) => Math.max(longest, each), 0),
    gapMs: longestGap(times, { from: faultAt, to: Math.max(faultAt, ...times) }).lengthMs,
  };
}

/** Its server may have taken it, and ended before the answer. */
function wasUnderWay({ started, at }: Attempt, ends: readonly ServerEnd[]): boolean {
  return ends.some(({ from, to }) => started <= to && at >= from);
}
