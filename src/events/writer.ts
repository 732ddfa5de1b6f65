/**
 * Turns buffered events into journal lines. Repeated events are rate-limited, and summarized with
 * their count and duration.
 */
import type { Millis } from '../base/clock.ts';
import type { Fields } from '../base/log.ts';
import { Budget } from './budget.ts';
import { encodeRecord, type Fact, type Facts } from './record.ts';

/** A buffered event, which is cheap to create. */
export interface Note {
  readonly event: string;
  readonly fields: Fields;
  /** The newest term that was known then. */
  readonly term: number | null;
  /** When it was noted, on both clocks. */
  readonly now: Millis;
  readonly wallNowMs: number;
  /** When it happened, if that was earlier. */
  readonly atWallMs?: number;
}

/** The fields that identify an event's subject. */
const subjects = ['address', 'name', 'frontend', 'backend', 'mac'] as const;
/** The maximum number of subjects whose suppressed durations are summed. */
const MAX_OMITTED = 1_000;

export class EventWriter {
  readonly #each = new Budget({ lines: 30, refillMs: 600_000 });
  readonly #all = new Budget({ lines: 300, refillMs: 60_000 });
  /** The total duration of suppressed events, by subject. */
  readonly #omittedMs = new Map<string, Millis>();

  /** Null if the event is suppressed by the rate limit. */
  lineOf({ event, fields, term: known, now, wallNowMs, atWallMs }: Note): string | null {
    const subject = JSON.stringify([event, ...subjects.map((name) => fields[name] ?? null)]);
    const omitted = this.#each.spend(subject, now);
    const before = this.#omittedMs.get(subject) ?? 0;
    if (omitted === null || this.#all.spend(event, now) === null) {
      if (this.#omittedMs.size >= MAX_OMITTED) this.#omittedMs.clear();
      if (typeof fields.forMs === 'number') this.#omittedMs.set(subject, before + fields.forMs);
      return null;
    }
    this.#omittedMs.delete(subject);
    const { term = known, ...facts } = factsOf(fields);
    const laterMs = atWallMs === undefined ? lateBy(fields) : wallNowMs - atWallMs;
    return encodeRecord({
      atWallMs: wallNowMs - laterMs,
      event,
      term: typeof term === 'number' ? term : null,
      facts: {
        ...facts,
        ...(laterMs > 0 && { laterMs: Math.round(laterMs) }),
        ...(omitted > 0 && { omitted }),
        ...(before > 0 && { moreMs: before }),
      },
    });
  }
}

/**
 * How long before its log line an event really happened. A process that stalls past the end of its
 * lease reports the loss of the VIP only when it resumes, with a negative `leaseLeftMs`.
 */
function lateBy({ leaseLeftMs }: Fields): Millis {
  return typeof leaseLeftMs === 'number' ? Math.max(0, -leaseLeftMs) : 0;
}

function factsOf(fields: Fields): Facts {
  const plain = Object.entries(fields).filter(
    (entry): entry is [string, Fact] => entry[1] === null || typeof entry[1] !== 'object',
  );
  return Object.fromEntries(plain);
}
