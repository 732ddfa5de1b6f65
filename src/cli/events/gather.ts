/**
 * Reads the members' event logs through the local agent: first backward from the newest line as far
 * as needed, then forward for new events.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { EventsPage, EventsRequest, Operations } from '../../cluster/operations.ts';
import type { MemberLog } from '../../events/order.ts';
import { decodeRecords, type EventRecord } from '../../events/record.ts';

export type ReadEvents = Operations['readEvents'];

/** The most pages to read from one member at a time. Even the largest event log has fewer. */
const MAX_PAGES = 64;

/** Tracks the read position in each member's event log. */
export class Reader {
  readonly #clock: Clock;
  readonly #warn: (sentence: string) => void;
  readonly #positions = new Map<string, number>();
  /**
   * How far each member's clock is ahead of this host's. The estimate comes from the member's
   * fastest reply so far, because network delay distorts that one least.
   */
  readonly #ahead = new Map<string, { readonly ms: Millis; readonly tookMs: Millis }>();
  /** The last warning printed for each member. */
  readonly #reported = new Map<string, string>();

  /** @param warn called once for a member that cannot be read */
  constructor(clock: Clock, warn: (sentence: string) => void) {
    this.#clock = clock;
    this.#warn = warn;
  }

  /** The new events of `members`; on a member's first read, all since `sinceWallMs`. */
  async read(
    read: ReadEvents,
    members: readonly string[],
    sinceWallMs: number,
  ): Promise<readonly MemberLog[]> {
    const all = await Promise.all(
      members.map(async (member): Promise<MemberLog | null> => {
        try {
          const records = await this.#recordsOf(read, member, sinceWallMs);
          this.#reported.delete(member);
          return { member, aheadMs: this.#ahead.get(member)?.ms ?? 0, records };
        } catch (error) {
          this.warnOnce(member, `cannot fetch events from ${member}: ${describeError(error)}`);
          return null;
        }
      }),
    );
    return all.filter((memberLog) => memberLog !== null);
  }

  /** Suppresses a repeat of the last warning about `subject`. */
  warnOnce(subject: string, sentence: string): void {
    if (this.#reported.get(subject) !== sentence) this.#warn(sentence);
    this.#reported.set(subject, sentence);
  }

  async #recordsOf(
    read: ReadEvents,
    member: string,
    sinceWallMs: number,
  ): Promise<readonly EventRecord[]> {
    const after = this.#positions.get(member);
    const pages: (readonly EventRecord[])[] = [];
    if (after === undefined) {
      for await (const page of this.#pages(read, { member, after: null, before: null })) {
        if (pages.length === 0) this.#positions.set(member, page.end);
        const records = decodeRecords(page.lines);
        pages.unshift(records);
        if ((records[0]?.atWallMs ?? sinceWallMs) < sinceWallMs) break;
      }
    } else {
      for await (const page of this.#pages(read, { member, after, before: null })) {
        this.#positions.set(member, page.end);
        pages.push(decodeRecords(page.lines));
      }
    }
    return pages.flat();
  }

  /** Reads pages from the position in `first` to the end in that direction. */
  async *#pages(read: ReadEvents, first: EventsRequest): AsyncGenerator<EventsPage> {
    let request = first;
    for (let count = 0; count < MAX_PAGES; count++) {
      const page = await this.#ask(read, request);
      yield page;
      if (!page.hasMore) return;
      request =
        first.after === null ? { ...first, before: page.start } : { ...first, after: page.end };
    }
  }

  async #ask(read: ReadEvents, request: EventsRequest): Promise<EventsPage> {
    const began = this.#clock.now();
    const page = await read(request);
    const tookMs = this.#clock.now() - began;
    const member = request.member ?? '';
    if (tookMs < (this.#ahead.get(member)?.tookMs ?? Number.POSITIVE_INFINITY)) {
      const ms = page.wallNowMs - (this.#clock.wallNow() - tookMs / 2);
      // An offset that network latency can explain counts as zero.
      this.#ahead.set(member, { ms: Math.abs(ms) <= tookMs / 2 + 1 ? 0 : Math.round(ms), tookMs });
    }
    return page;
  }
}
