/** Which backends came up, went down or were drained, from what the balancer says of them. */
import type { Millis } from '../../base/clock.ts';
import type { LocalFrontend } from '../../cluster/status/local-facts.ts';
import type { Noted } from './members.ts';

export interface NotedAt extends Noted {
  readonly atWallMs: number;
}

/** A backend is down until its first probes have ended: only after this time that is news. */
const FIRST_PROBES_MS: Millis = 10_000;

/** Further changes wait for the next look, because recording them blocks the event loop. */
const EVENTS_MAX = 256;

interface Known {
  /** Null while nothing can be said yet. */
  state: string | null;
  readonly since: Millis;
}

export class Backends {
  readonly #known = new Map<string, Known>();
  #isUnsettled = false;

  /** Whether some are to be looked at again although nothing has changed. */
  get isUnsettled(): boolean {
    return this.#isUnsettled;
  }

  look(frontends: readonly LocalFrontend[], now: Millis): readonly NotedAt[] {
    const noted: NotedAt[] = [];
    const seen = new Set<string>();
    this.#isUnsettled = false;
    for (const { name: frontend, backends } of frontends) {
      for (const { name: backend, state, reason, sinceWallMs } of backends) {
        const key = `${frontend} ${backend}`;
        seen.add(key);
        const known = this.#known.get(key) ?? { state: null, since: now };
        this.#known.set(key, known);
        if (known.state === state) continue;
        const isFirst = known.state === null;
        const isEarly = isFirst && state === 'down' && now - known.since < FIRST_PROBES_MS;
        if (isEarly || noted.length === EVENTS_MAX) {
          this.#isUnsettled = true;
          continue;
        }
        known.state = state;
        // Who is up from the beginning is as one expects.
        if (isFirst && state === 'up') continue;
        const facts = { frontend, backend, reason };
        noted.push({ event: `backend.${state}`, facts, atWallMs: sinceWallMs });
      }
    }
    for (const key of this.#known.keys()) if (!seen.has(key)) this.#known.delete(key);
    return noted;
  }
}
