/** Each VIP's downtime in the last day, week and month. Rebuilt from the event log at startup. */
import type { Millis } from '../../base/clock.ts';
import type { UnansweredStatus } from '../../cluster/status/document.ts';
import { LISTED_OUTAGES } from '../../cluster/status/peer-vips.ts';
import type { EventRecord } from '../record.ts';
import type { Cause, Unanswered } from './outage-prober.ts';

const HOUR_MS: Millis = 3_600_000;
const windowsMs = { day: 24 * HOUR_MS, week: 168 * HOUR_MS, month: 720 * HOUR_MS } as const;
export type Window = keyof typeof windowsMs;

interface Known {
  /** Downtime by cause and by the hour (since 1970) in which it began. */
  readonly hours: Map<string, { readonly hour: number; readonly cause: Cause; ms: Millis }>;
  newest: readonly Unanswered[];
}

export interface CauseShare {
  readonly window: Window;
  readonly cause: Cause;
  readonly ms: Millis;
}

export class Figure {
  readonly #vips = new Map<string, Known>();
  readonly #startedWallMs: number;
  #sinceWallMs: number;
  #hasGap = false;

  /** @param wallNowMs the start of the observation, unless the event log is older */
  constructor(wallNowMs: number) {
    this.#startedWallMs = wallNowMs;
    this.#sinceWallMs = wallNowMs;
  }

  /**
   * Notes that an earlier agent ran on this host. Outages between its end and this agent's start
   * may be missing.
   */
  noteRestart(): void {
    this.#hasGap = true;
  }

  /** This host was already observing at `wallMs`. */
  checkedAt(wallMs: number): void {
    this.#sinceWallMs = Math.min(this.#sinceWallMs, wallMs);
  }

  /** Adds the outages that an earlier process recorded. */
  restore(records: readonly EventRecord[]): void {
    for (const record of records) {
      const unanswered = unansweredOf(record);
      if (unanswered === null) continue;
      this.add(unanswered);
      // The event log's rate limit may have left out some outages. The next recorded outage has
      // their total duration in `moreMs`.
      const { moreMs } = record.facts;
      if (typeof moreMs === 'number') this.#count({ ...unanswered, forMs: moreMs });
    }
  }

  add(unanswered: Unanswered): void {
    if (!unanswered.counts) return;
    const known = this.#count(unanswered);
    known.newest = [unanswered, ...known.newest]
      .sort((one, other) => other.atWallMs - one.atWallMs)
      .slice(0, LISTED_OUTAGES);
  }

  #count({ address, atWallMs, forMs, cause }: Unanswered): Known {
    const known = this.#vips.get(address) ?? { hours: new Map(), newest: [] };
    this.#vips.set(address, known);
    const hour = Math.floor(atWallMs / HOUR_MS);
    const key = `${hour} ${cause}`;
    const sum = known.hours.get(key) ?? { hour, cause, ms: 0 };
    sum.ms += forMs;
    known.hours.set(key, sum);
    const oldest = hour - windowsMs.month / HOUR_MS;
    for (const [each, { hour: begun }] of known.hours) {
      if (begun < oldest) known.hours.delete(each);
    }
    return known;
  }

  /** @param present ongoing outages, which have not been added yet */
  of(address: string, wallNowMs: number, present: readonly Unanswered[] = []): UnansweredStatus {
    const shares = this.shares(address, wallNowMs, present);
    const sum = (window: Window): Millis =>
      shares.reduce((total, each) => total + (each.window === window ? each.ms : 0), 0);
    const known = this.#vips.get(address)?.newest ?? [];
    const all = [...present.filter((each) => each.address === address && each.counts), ...known];
    const since = Math.max(this.#sinceWallMs, wallNowMs - windowsMs.month);
    const hasGap = this.#hasGap && this.#startedWallMs > since;
    return {
      dayMs: sum('day'),
      weekMs: sum('week'),
      monthMs: sum('month'),
      since: new Date(since).toISOString(),
      ...(hasGap && { incompleteBefore: new Date(this.#startedWallMs).toISOString() }),
      newest: all.slice(0, LISTED_OUTAGES).map(({ atWallMs, forMs, reason }) => {
        return { at: new Date(atWallMs).toISOString(), forMs, reason };
      }),
    };
  }

  /** Downtime by window and cause, for the metrics. */
  shares(
    address: string,
    wallNowMs: number,
    present: readonly Unanswered[] = [],
  ): readonly CauseShare[] {
    const hours = [...(this.#vips.get(address)?.hours.values() ?? [])];
    const now = present.filter((each) => each.address === address && each.counts);
    return (Object.keys(windowsMs) as Window[]).flatMap((window) => {
      const first = Math.floor((wallNowMs - windowsMs[window]) / HOUR_MS);
      return causes.map((cause) => {
        const past = hours.filter((each) => each.cause === cause && each.hour >= first);
        const ongoing = now.filter((each) => each.cause === cause);
        const ms =
          past.reduce((total, each) => total + each.ms, 0) +
          ongoing.reduce((total, { forMs }) => total + forMs, 0);
        return { window, cause, ms };
      });
    });
  }
}

const causes: readonly Cause[] = ['moved', 'refused', 'silent'];

function unansweredOf({ event, atWallMs, facts }: EventRecord): Unanswered | null {
  const { address, forMs, cause, reason, counts } = facts;
  if (event !== 'vip.unanswered' || typeof address !== 'string') return null;
  const known = causes.find((each) => each === cause);
  if (known === undefined || typeof forMs !== 'number' || forMs < 0) return null;
  return {
    address,
    atWallMs,
    forMs,
    cause: known,
    reason: String(reason),
    counts: counts !== false,
  };
}
