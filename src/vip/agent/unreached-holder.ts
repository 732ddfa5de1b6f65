/**
 * Decides that the leader should hand over, because the other members cannot reach its VIP.
 *
 * Suppose that n1 leads, but its switch port drops frames for the VIP. n2 and n3 test the VIP
 * (reachability.ts), and keep reporting that nothing answers. n1 then declares itself *impaired*:
 * it leads only if no other member can do better. That causes an ordinary planned handover, say to
 * n2 (rule R8 in docs/design/lease.md).
 *
 * n1 stays impaired until it becomes the leader again. So if no member's VIP can be reached, the
 * VIPs do not circle forever: each member is tried once, and the last one keeps them.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { hasCode } from '../../cluster/reasons.ts';
import type { Observation, ObservationReport } from '../../cluster/status/observations.ts';
import type { ClusterView } from '../../cluster/view.ts';

/**
 * How many reports in a row from one member must say that the VIP does not answer, before the
 * leader counts that member as unable to reach it. Reports come about a second apart, and a member
 * sends one only after two attempts have failed.
 */
const FAILED_REPORTS = 4;
/** How many members must agree. If only n2 cannot reach n1, the fault may just as well be n2's. */
const MIN_OBSERVERS = 2;
/** How long a report of success counts. A member repeats a successful test every 10 s. */
const ANSWER_FRESH_MS: Millis = 15_000;
/** How long a report of failure counts. A member repeats a failed test every second. */
const FAILURE_FRESH_MS: Millis = 4_000;

export interface UnreachedHolderDeps {
  readonly clock: Clock;
  readonly holds: (address: string) => boolean;
  /** Called when {@link UnreachedHolder.reason} has changed. */
  readonly onChange: () => void;
}

/** What one member has last reported about one VIP. */
interface Evidence {
  readonly at: Millis;
  /** How many of the member's reports in a row have said that nothing answered. */
  readonly failures: number;
  /** Whether the member has ever reached this VIP, under any leader. */
  readonly reachedBefore: boolean;
  readonly reason: string;
}

export class UnreachedHolder {
  readonly #deps: UnreachedHolderDeps;
  /** By VIP and then by reporting member. Emptied when this host gains or loses the leadership. */
  readonly #evidence = new Map<string, Map<string, Evidence>>();
  /** The term in which this host leads; null while it does not. */
  #term: ClusterView['term'] | null = null;
  /** Recomputed at each report while this host leads. Kept afterward, until it leads again. */
  #reason: string | null = null;

  constructor(deps: UnreachedHolderDeps) {
    this.#deps = deps;
  }

  /** Why other members should hold the VIPs instead, or null. */
  get reason(): string | null {
    return this.#reason;
  }

  viewChanged({ role, term }: Pick<ClusterView, 'role' | 'term'>): void {
    const leading = role === 'leader' ? term : null;
    if (leading === this.#term) return;
    this.#term = leading;
    this.#evidence.clear();
    if (leading !== null) this.#setReason(null);
  }

  /**
   * Takes in one member's test results.
   *
   * @param withBackends returns the VIPs whose frontend should accept connections. For any other
   *   VIP, a connection that times out is no evidence against this host.
   */
  note(report: ObservationReport, withBackends: () => ReadonlySet<string>): void {
    if (report.term !== this.#term) return;
    const { clock, holds } = this.#deps;
    const at = clock.now();
    for (const address of this.#evidence.keys()) {
      if (!holds(address)) this.#evidence.delete(address);
    }
    const isTimeout = (each: Observation): boolean => hasCode(each, 'connect-timeout');
    const expected = report.observations.some(isTimeout) ? withBackends() : new Set<string>();
    for (const observation of report.observations) {
      const { address, reason, reachedBefore = false } = observation;
      if (!holds(address)) continue;
      const byMember = this.#evidence.get(address) ?? new Map<string, Evidence>();
      this.#evidence.set(address, byMember);
      const isSilent =
        hasCode(observation, 'unresolved') || (isTimeout(observation) && expected.has(address));
      const failures = isSilent ? (byMember.get(report.nodeId)?.failures ?? 0) + 1 : 0;
      byMember.set(report.nodeId, { at, failures, reachedBefore, reason });
    }
    this.#setReason(this.#judge(at));
  }

  #judge(now: Millis): string | null {
    for (const [address, byMember] of this.#evidence) {
      const fresh = [...byMember.values()].filter(
        ({ at, failures }) => now - at < (failures === 0 ? ANSWER_FRESH_MS : FAILURE_FRESH_MS),
      );
      const isUnreached =
        fresh.length >= MIN_OBSERVERS && fresh.every(({ failures }) => failures >= FAILED_REPORTS);
      // On some networks, members can never reach the VIP although clients do. So the failures
      // count only if one of these members has reached the VIP before.
      const proof = fresh.find(({ reachedBefore }) => reachedBefore);
      if (isUnreached && proof) return `no member could reach ${address}: ${proof.reason}`;
    }
    return null;
  }

  #setReason(reason: string | null): void {
    if (reason === this.#reason) return;
    this.#reason = reason;
    this.#deps.onChange();
  }
}
