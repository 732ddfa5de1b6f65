/**
 * Merges the members' event logs into one order. Each member's own order is preserved. Events of
 * different members are ordered by their timestamps, corrected by the members' present clock
 * offsets.
 *
 * Clocks can be wrong, so two rules override the timestamps. Raft and the lease guarantee both:
 * - An event that was recorded in a term comes after that term's election.
 * - An election comes after the release of all VIPs that were held in earlier terms.
 */
import type { Millis } from '../base/clock.ts';
import type { EventRecord } from './record.ts';

export interface MemberLog {
  readonly member: string;
  /** How far its clock is ahead of the reader's. */
  readonly aheadMs: Millis;
  /** Oldest first. */
  readonly records: readonly EventRecord[];
}

export interface Seen {
  readonly member: string;
  /** On the reader's clock. */
  readonly atWallMs: number;
  readonly record: EventRecord;
}

/**
 * The largest plausible clock error. If two events are further apart than this, their timestamps
 * decide their order even where their terms disagree. Such a disagreement means that the cluster
 * was restored from a snapshot between them, which restarts the terms.
 */
const STRAY_MS: Millis = 600_000;

export function inOneOrder(memberLogs: readonly MemberLog[]): readonly Seen[] {
  const lines = memberLogs.map((memberLog) => new Line(memberLog));
  const ordered: Seen[] = [];
  for (;;) {
    const heads = lines.filter(({ head }) => head !== null);
    heads.sort((one, other) => (one.head?.atWallMs ?? 0) - (other.head?.atWallMs ?? 0));
    // Take the first event that need not wait for another member's event. If all of them wait for
    // each other, the timestamps decide.
    const next = heads.find((line) => !heads.some((other) => line.waitsFor(other))) ?? heads[0];
    const seen = next?.take();
    if (seen === undefined) return ordered;
    ordered.push(seen);
  }
}

/** An upcoming event in one member's log that other members' events must follow. */
interface Due {
  readonly term: number;
  readonly atWallMs: number;
}

/** A cursor over one member's records. */
class Line {
  readonly #seen: readonly Seen[];
  /** For each position, the member's next election win and its next VIP release. */
  readonly #elections: readonly (Due | null)[];
  readonly #withdrawals: readonly (Due | null)[];
  #at = 0;

  constructor({ member, aheadMs, records }: MemberLog) {
    const setBy = corrections(records);
    this.#seen = inTheirPlace(
      records.map((record, at) => {
        return { member, record, atWallMs: record.atWallMs + (setBy[at] ?? 0) - aheadMs };
      }),
    );
    this.#elections = nextDue(this.#seen, ownElection);
    this.#withdrawals = nextDue(this.#seen, withdrawal);
  }

  get head(): Seen | null {
    return this.#seen[this.#at] ?? null;
  }

  take(): Seen | undefined {
    return this.#seen[this.#at++];
  }

  waitsFor(other: Line): boolean {
    const { head } = this;
    if (other === this || head === null) return false;
    const isBefore = (due: Due | null | undefined, term: number): boolean =>
      due != null && due.term < term && due.atWallMs - head.atWallMs < STRAY_MS;
    const elected = ownElection(head);
    // A record carries the term that was current when it was written. For an event that was
    // recorded late, that term may be newer than the event, so it is ignored.
    const known = isLate(head) ? 0 : (head.record.term ?? 0);
    if (elected === null) return isBefore(other.#elections[other.#at], known + 1);
    return (
      isBefore(other.#elections[other.#at], elected) ||
      isBefore(other.#withdrawals[other.#at], elected)
    );
  }
}

function ownElection({ member, record: { event, term, facts } }: Seen): number | null {
  return event === 'leader.elected' && facts.leader === member ? term : null;
}

function withdrawal({ record: { event, term } }: Seen): number | null {
  return event === 'vip.withdrawn' ? term : null;
}

function nextDue(
  seen: readonly Seen[],
  termOf: (seen: Seen) => number | null,
): readonly (Due | null)[] {
  const due: (Due | null)[] = new Array(seen.length).fill(null);
  let next: Due | null = null;
  for (const [fromEnd, each] of seen.toReversed().entries()) {
    const term = termOf(each);
    if (term !== null) next = { term, atWallMs: each.atWallMs };
    due[seen.length - 1 - fromEnd] = next;
  }
  return due;
}

function isLate({ record }: Seen): boolean {
  return typeof record.facts.laterMs === 'number';
}

/** Moves events that were recorded late to their start time. */
function inTheirPlace(seen: readonly Seen[]): readonly Seen[] {
  const placed: Seen[] = [];
  for (const each of seen) {
    const before = isLate(each)
      ? placed.findLastIndex(({ atWallMs }) => atWallMs <= each.atWallMs)
      : placed.length - 1;
    placed.splice(before + 1, 0, each);
  }
  return placed;
}

/**
 * What to add to each record's time to correct for the times when the member's clock was set. The
 * clock is assumed to be right after it was set, so the earlier records of the same agent process
 * were wrong by the size of that adjustment.
 */
function corrections(records: readonly EventRecord[]): readonly Millis[] {
  const added: Millis[] = new Array(records.length).fill(0);
  let byMs: Millis = 0;
  for (const [fromEnd, { event, facts }] of records.toReversed().entries()) {
    added[records.length - 1 - fromEnd] = byMs;
    if (event === 'clock.set' && typeof facts.byMs === 'number') byMs += facts.byMs;
    if (event === 'agent.started') byMs = 0;
  }
  return added;
}
