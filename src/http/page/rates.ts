/** New connections a second, from totals that only grow while one member counts them. */
import type { Millis } from '../../base/clock.ts';
import type { StatusDocument } from '../../cluster/status/document.ts';

/** Paths in the kernel are counted every two seconds: over less, a rate would jump up and down. */
const overMs: Millis = 5_000;
/** After such a pause an average would say nothing of now. */
const forgottenMs: Millis = 60_000;

interface Totals {
  readonly atMs: Millis;
  /** Who counted. */
  readonly by: string | null;
  /** By frontend. Only the few that are shown are ever searched. */
  readonly of: ReadonlyMap<string, { readonly names: string[]; readonly totals: number[] }>;
}

/** Connections a second to a backend of a frontend; null while that is not known yet. */
export type RateOf = (frontend: string, backend: string) => number | null;

export class Rates {
  /** What is compared with, and what will be in its place: between one and two spans old. */
  #base: Totals | null = null;
  #next: Totals | null = null;

  /** The rates of this view, given those that were seen before. */
  of(document: StatusDocument, nowMs: Millis): RateOf {
    const now = totalsOf(document, nowMs);
    const next = this.#next;
    if (next === null || next.by !== now.by || nowMs - next.atMs > forgottenMs) {
      this.#base = now;
      this.#next = now;
    } else if (nowMs - next.atMs >= overMs) {
      this.#base = next;
      this.#next = now;
    }
    const base = this.#base ?? now;
    const seconds = (nowMs - base.atMs) / 1_000;
    return (frontend, backend) => {
      const before = totalOf(base, frontend, backend);
      const total = totalOf(now, frontend, backend);
      if (seconds < 1 || before === undefined || total === undefined) return null;
      // Counted anew from 0 where the agent was.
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
