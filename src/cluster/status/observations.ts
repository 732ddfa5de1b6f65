/**
 * The holder cannot test whether its VIPs are reachable from the network, so the other members try
 * to reach them and report to the leader. The leader keeps these reports in memory for `status`.
 */
import { printable } from '../../base/words.ts';
import type { NodeId, Term } from '../../raft/types.ts';

/** One member's attempt to reach a VIP as a client. */
export interface Observation {
  readonly address: string;
  readonly reached: boolean;
  /** The error; empty if the VIP was reached. */
  readonly reason: string;
  /** The code of `reason`, if it has one (reasons.ts). */
  readonly code?: string | undefined;
  /** Set with a failure if this member has reached the VIP since its agent started. */
  readonly reachedBefore?: boolean | undefined;
}

export interface ObservationReport {
  readonly nodeId: NodeId;
  /** The term of the leader that was probed. */
  readonly term: Term;
  /** How long ago the attempt began. */
  readonly ageMs: number;
  readonly observations: readonly Observation[];
}

export interface Observed extends Observation {
  readonly nodeId: NodeId;
  /** When the attempt began, in wall-clock ms. */
  readonly atWallMs: number;
}

/**
 * How long a report counts. Members probe every ten seconds, so a report of this age should have
 * been replaced already.
 */
const FRESH_MS = 30_000;
/**
 * The most members whose latest report is kept. A cluster has far fewer members than this, not
 * counting speakers.
 */
const MAX_REPORTERS = 64;
const bounded = (text: string): string => printable(text, 200);

export class Observations {
  readonly #reports = new Map<NodeId, readonly Observed[]>();
  readonly #onReport: (report: ObservationReport) => void;
  #term: Term = 0;

  /** @param onReport gets each accepted report, with its texts bounded */
  constructor(onReport: (report: ObservationReport) => void = () => undefined) {
    this.#onReport = onReport;
  }

  /** Ignores a report from another term. */
  note(report: ObservationReport, term: Term, wallNowMs: number): void {
    if (term !== this.#term) this.#reports.clear();
    this.#term = term;
    const { nodeId, observations, ageMs } = report;
    if (report.term !== term || !(ageMs >= 0)) return;
    if (!this.#reports.has(nodeId) && this.#reports.size >= MAX_REPORTERS) return;
    const atWallMs = wallNowMs - ageMs;
    const byAddress = new Map<string, Observed>();
    for (const { address, reached, reason, code, reachedBefore } of observations) {
      const why = { reason: bounded(reason), ...(code !== undefined && { code: bounded(code) }) };
      const history = reachedBefore === true && { reachedBefore };
      byAddress.set(address, { address, reached, ...why, ...history, nodeId, atWallMs });
    }
    const accepted = [...byAddress.values()];
    this.#reports.set(nodeId, accepted);
    this.#onReport({ ...report, observations: accepted });
  }

  /** The fresh observations of `term`. */
  list(term: Term, wallNowMs: number): readonly Observed[] {
    if (term !== this.#term) return [];
    const all = [...this.#reports.values()].flat();
    return all.filter(({ atWallMs }) => wallNowMs - atWallMs < FRESH_MS);
  }
}
