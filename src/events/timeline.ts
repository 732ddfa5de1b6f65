/**
 * Merges the members' ordered records into a timeline that shows each event once. Later entries get
 * context from earlier ones, such as the previous holder and why the previous leader stepped down.
 */
import type { Millis } from '../base/clock.ts';
import { type Happening, type Kind, kinds, opposites, unknownKind } from './kinds.ts';
import type { Seen } from './order.ts';
import type { EventRecord, Facts } from './record.ts';

/** An entry of `events -o json`, which also has the event's own facts. Never rename a field. */
export interface TimelineEntry {
  /** RFC 3339 in UTC, by the clock of this host. */
  readonly at: string;
  readonly event: string;
  /** The observers, in order. */
  readonly seenBy: readonly string[];
  readonly term: number | null;
  readonly message: string;
  readonly [fact: string]: unknown;
}

/**
 * Control-plane VIPs move together, but each gets a record of its own. One member's records within
 * this time are merged into one entry.
 */
const TOGETHER_MS: Millis = 1_000;

interface Holder {
  readonly member: string;
  /** Null while it holds the VIP, or if it recorded no release. */
  releasedAt: number | null;
}

export class Timeline {
  #events: MergedEvent[] = [];
  /**
   * The events into which further members' records can still be merged. The key is made of the
   * facts that identify an event, and the value is the latest event with those facts.
   */
  readonly #open = new Map<string, MergedEvent>();
  readonly #holders = new Map<string, Holder>();
  /** For each member, why it last handed over the leadership. */
  readonly #reasons = new Map<string, string>();

  add(seen: Seen): void {
    const { member, record } = seen;
    if (record.event === 'node.hands-over') {
      this.#reasons.set(member, String(record.facts.why));
      return;
    }
    const { event, facts } = this.#withContext(seen);
    const kind = kinds[event] ?? unknownKind;
    const key = keyOf(member, { ...record, event, facts }, kind);
    const before = this.#open.get(key);
    if (before?.merge(seen, kind) === true) return;
    const merged = new MergedEvent(seen, event, facts);
    this.#open.set(key, merged);
    const ended = opposites[event];
    if (ended !== undefined) this.#open.delete(keyOf(member, { ...record, event: ended }, kind));
    this.#events.push(merged);
  }

  /** The entries that began before this instant and have not been returned yet. */
  flush(beforeWallMs: number = Number.POSITIVE_INFINITY): readonly TimelineEntry[] {
    const isDue = ({ atWallMs }: MergedEvent): boolean => atWallMs < beforeWallMs;
    // Take all entries up to the last one that is due, so that their order is kept even if their
    // timestamps contradict it.
    const due = this.#events.findLastIndex(isDue) + 1;
    return this.#events.splice(0, due).map((merged) => merged.toEntry());
  }

  /** The record, with what the timeline so far adds to it. */
  #withContext({ member, atWallMs, record }: Seen): {
    readonly event: string;
    readonly facts: Facts;
  } {
    const { event, facts } = record;
    const address = String(facts.address);
    if (event === 'leader.elected') {
      const why = this.#reasons.get(String(facts.former)) ?? null;
      return { event, facts: { ...facts, why } };
    }
    const holder = this.#holders.get(address);
    if (event === 'vip.withdrawn' && holder?.member === member) holder.releasedAt = atWallMs;
    if (event !== 'vip.claimed') return { event, facts };
    this.#holders.set(address, { member, releasedAt: null });
    if (holder === undefined || holder.member === member) return { event, facts };
    const gapMs = holder.releasedAt === null ? null : Math.max(0, atWallMs - holder.releasedAt);
    return { event: 'vip.moved', facts: { ...facts, from: holder.member, gapMs } };
  }
}

/** One event, from the records of all members that saw it. */
class MergedEvent {
  readonly atWallMs: number;
  readonly #event: string;
  readonly #term: number | null;
  readonly #seenBy: string[];
  readonly #addresses: string[] = [];
  #facts: Facts;

  constructor({ member, atWallMs, record }: Seen, event: string, facts: Facts) {
    this.atWallMs = atWallMs;
    this.#event = event;
    this.#term = record.term;
    this.#seenBy = [member];
    this.#facts = facts;
    this.#noteAddress(facts);
  }

  /** Whether the record is this same event. If so, adds its observer or VIP. */
  merge({ member, atWallMs, record }: Seen, { same, withinMs }: Kind): boolean {
    const afterMs = atWallMs - this.atWallMs;
    const { address } = record.facts;
    if (same === null) {
      const isAnother = address !== undefined && !this.#addresses.includes(String(address));
      if (!isAnother || afterMs > TOGETHER_MS) return false;
      this.#noteAddress(record.facts);
      return true;
    }
    if (afterMs > withinMs) return false;
    if (this.#seenBy.includes(member)) return withinMs === Number.POSITIVE_INFINITY;
    this.#seenBy.push(member);
    // The elected member's own facts take precedence.
    if (record.facts.leader === member) this.#facts = { ...this.#facts, ...record.facts };
    return true;
  }

  toEntry(): TimelineEntry {
    const { address: _, ...facts } = this.#facts;
    const about = this.#addresses.length === 0 ? {} : { addresses: this.#addresses };
    const happening: Happening = {
      member: this.#seenBy[0] ?? '',
      term: this.#term,
      facts: this.#facts,
      addresses: this.#addresses,
    };
    return {
      at: new Date(this.atWallMs).toISOString(),
      event: this.#event,
      seenBy: this.#seenBy,
      term: this.#term,
      message: (kinds[this.#event] ?? unknownKind).describe(happening),
      ...about,
      ...facts,
    };
  }

  #noteAddress({ address }: Facts): void {
    if (typeof address === 'string') this.#addresses.push(address);
  }
}

function keyOf(member: string, { event, term, facts }: EventRecord, { same }: Kind): string {
  if (same === null) return JSON.stringify([event, member, term, facts.reason, facts.from]);
  const isOfTerm = event === 'leader.elected';
  return JSON.stringify([event, isOfTerm ? term : 0, ...same.map((name) => facts[name] ?? null)]);
}
