/** Turns changes in the backends' states into events. */
import type { Millis } from '../../base/clock.ts';
import type { Work } from '../../base/slices.ts';
import type { LocalFrontend } from '../../cluster/status/local-facts.ts';
import type { Noted } from './members.ts';

export interface NotedAt extends Noted {
  readonly atWallMs: number;
}

/**
 * A new backend has the state `down` until its first probes have finished, even if it is healthy.
 * To avoid a false event, a new backend is reported as down only after this long.
 */
const FIRST_PROBES_MS: Millis = 10_000;

/**
 * The most events that one call of `checking` produces. Further changes wait for the next call, so
 * that one outage does not flood the event log.
 */
const EVENTS_MAX = 256;

interface Known {
  /** The last reported state; null before the first. */
  state: string | null;
  readonly since: Millis;
}

export class Backends {
  readonly #known = new Map<string, Map<string, Known>>();
  #isUnsettled = false;

  /** Whether some backends need another check even if nothing changes. */
  get isUnsettled(): boolean {
    return this.#isUnsettled;
  }

  *checking(frontends: Iterable<LocalFrontend>, now: Millis): Work<readonly NotedAt[]> {
    const noted: NotedAt[] = [];
    const removed = new Set(this.#known.keys());
    this.#isUnsettled = false;
    for (const frontend of frontends) {
      removed.delete(frontend.name);
      this.#compare(frontend, now, noted);
      yield;
    }
    for (const name of removed) this.#known.delete(name);
    return noted;
  }

  #compare({ name: frontend, backends }: LocalFrontend, now: Millis, noted: NotedAt[]): void {
    const all = this.#known.get(frontend) ?? new Map<string, Known>();
    this.#known.set(frontend, all);
    for (const { name: backend, state, reason, sinceWallMs } of backends) {
      const known = all.get(backend) ?? { state: null, since: now };
      if (known.state === state) continue;
      all.set(backend, known);
      const isFirst = known.state === null;
      const isEarly = isFirst && state === 'down' && now - known.since < FIRST_PROBES_MS;
      if (isEarly || noted.length === EVENTS_MAX) {
        this.#isUnsettled = true;
        continue;
      }
      known.state = state;
      // A backend that is up from the start produces no event.
      if (isFirst && state === 'up') continue;
      const facts = { frontend, backend, reason };
      noted.push({ event: `backend.${state}`, facts, atWallMs: sinceWallMs });
    }
    if (all.size > backends.length) {
      const names = new Set(backends.map(({ name }) => name));
      this.#known.set(frontend, new Map([...all].filter(([name]) => names.has(name))));
    }
  }
}
