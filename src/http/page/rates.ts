/** Computes connection rates from one member's cumulative counters. */
import type { Millis } from '../../base/clock.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';

/**
 * A rate is averaged over at least this window. Kernel counters are read only every two seconds, so
 * a shorter window would give erratic rates.
 */
const OVER_MS: Millis = 5_000;
/**
 * Counters that were read longer ago than this are discarded, because an average over such a gap
 * would not reflect the current rate.
 */
const FORGOTTEN_MS: Millis = 60_000;

interface Totals {
  readonly atMs: Millis;
  /** The member that the counters came from. */
  readonly by: string | null;
  /**
   * The backends' names and connection totals, by frontend. They are kept in arrays instead of
   * maps. Searching an array is slower, but only the few backends that the page shows are looked
   * up.
   */
  readonly of: ReadonlyMap<string, { readonly names: string[]; readonly totals: number[] }>;
}

/** Connections per second to a backend of a frontend; null if not known yet. */
export type RateOf = (frontend: string, backend: string) => number | null;

export class Rates {
  /**
   * Two earlier readings of the counters. Rates are measured against `#base`, the older one. When
   * `#next` is `OVER_MS` old, it becomes the base, so the base is one to two `OVER_MS` old.
   */
  #base: Totals | null = null;
  #next: Totals | null = null;

  /** Returns the connection rates, by comparing the counters in `document` with earlier ones. */
  of(document: StatusDocument, nowMs: Millis): RateOf {
    const now = totalsOf(document, nowMs);
    const next = this.#next;
    if (next === null || next.by !== now.by || nowMs - next.atMs > FORGOTTEN_MS) {
      this.#base = now;
      this.#next = now;
    } else if (nowMs - next.atMs >= OVER_MS) {
      this.#base = next;
      this.#next = now;
    }
    const base = this.#base ?? now;
    const seconds = (nowMs - base.atMs) / 1_000;
    return (frontend, backend) => {
      const before = totalOf(base, frontend, backend);
      const total = totalOf(now, frontend, backend);
      if (seconds < 1 || before === undefined || total === undefined) return null;
      // A total that has shrunk was reset by an agent restart, so the rate is unknown.
      return total < before ? null : (total - before) / seconds;
    };
  }
}

function totalsOf({ cluster, frontends }: StatusDocument, atMs: Millis): Totals {
  const all = frontends.map(({ name, backends }) => {
    const totals = backends.map((each) => each.totalConnections ?? 0);
    return [name, { names: backends.map((each) => each.name), totals }] as const;
  });
  return { atMs, by: cluster.leader, of: new Map(all) };
}

function totalOf({ of }: Totals, frontend: string, backend: string): number | undefined {
  const found = of.get(frontend);
  return found?.totals[found.names.indexOf(backend)];
}
