/**
 * Detects flapping: repeated unplanned failovers. Each one is a short outage, yet the cluster looks
 * healthy in between. Planned handovers (transfer, drain, a clean stop) do not count.
 */
import type { Alarm } from '../../base/alarm.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { ClusterView } from '../../cluster/view.ts';
import type { LeaderLiveness } from './leader-liveness.ts';

const THRESHOLD = 4;
const WINDOW_MINUTES = 5;
/**
 * A change of leader counts as unplanned only if the old leader was silent for this long. In a
 * planned change, the old leader sends a message that releases its lease. But a change cannot be
 * called unplanned just because that message is missing, since the successor's first heartbeat can
 * overtake it. An election after a shorter silence must have been planned: without a release, no
 * timing profile allows one so soon.
 */
const MIN_SILENCE_MS: Millis = 200;

export interface FlapDetectorDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly liveness: Pick<LeaderLiveness, 'endBefore'>;
}

interface Leadership {
  readonly term: number;
  readonly isOwn: boolean;
  /** Whether this node, as the leader of that term, released its lease. */
  readonly isReleased: boolean;
}

export class FlapDetector {
  readonly #deps: FlapDetectorDeps;
  #leadership: Leadership | null = null;
  #failovers: readonly Millis[] = [];

  constructor(deps: FlapDetectorDeps) {
    this.#deps = deps;
  }

  /** Call with every new view of the cluster. */
  observe({ leader, selfId, term, lease }: ClusterView): void {
    if (leader === null) return;
    const previous = this.#leadership;
    this.#leadership = { term, isOwn: leader === selfId, isReleased: lease.released };
    if (previous === null || previous.term === term || this.#wasPlanned(previous, term)) return;
    this.#failovers = [...this.#recent(), this.#deps.clock.now()];
    if (this.#failovers.length !== THRESHOLD) return;
    this.#deps.log.warn('vip.flapping', { failovers: THRESHOLD, minutes: WINDOW_MINUTES });
  }

  alarms(): readonly Alarm<'vip-flapping'>[] {
    const { length } = this.#recent();
    if (length < THRESHOLD) return [];
    const message =
      `the VIP is flapping: ${length} unplanned failovers in ` +
      `the last ${WINDOW_MINUTES} minutes`;
    return [{ code: 'vip-flapping', message }];
  }

  #wasPlanned(previous: Leadership, term: number): boolean {
    if (previous.isOwn) return previous.isReleased;
    return (this.#deps.liveness.endBefore(term)?.silentMs ?? 0) < MIN_SILENCE_MS;
  }

  #recent(): readonly Millis[] {
    const since = this.#deps.clock.now() - WINDOW_MINUTES * 60_000;
    return this.#failovers.filter((at) => at > since);
  }
}
