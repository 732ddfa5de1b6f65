/**
 * Collects what the members have written down, each asked through the agent of this host: back from
 * the newest line until it is enough, and from there on what is new.
 */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { EventsPage, EventsRequest, Operations } from '../../cluster/operations.ts';
import type { Testimony } from '../../events/order.ts';
import { decodeRecords, type EventRecord } from '../../events/record.ts';

export type ReadEvents = Operations['readEvents'];

/** More than the largest record has. */
const maxPages = 64;

/** Where the record of each member was left. */
export class Reader {
  readonly #clock: Clock;
  readonly #positions = new Map<string, number>();
  /** How far the clock of each is ahead, from the quickest answer, which says it best. */
  readonly #ahead = new Map<string, { readonly ms: Millis; readonly tookMs: Millis }>();
  /** Who could not tell, and why, as it was said last. */
  readonly #said = new Map<string, string>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /**
   * What is new from each of `members`, or all since then from those that were not asked before.
   *
   * @param warn is told once why somebody could not tell
   */
  async read(
    read: ReadEvents,
    members: readonly string[],
    sinceWallMs: number,
    warn: (sentence: string) => void,
  ): Promise<readonly Testimony[]> {
    const all = await Promise.all(
      members.map(async (member): Promise<Testimony | null> => {
        try {
          const records = await this.#recordsOf(read, member, sinceWallMs);
          this.#said.delete(member);
          return { member, aheadMs: this.#ahead.get(member)?.ms ?? 0, records };
        } catch (error) {
          this.warnOnce(
            member,
            `cannot fetch events from ${member}: ${describeError(error)}`,
            warn,
          );
          return null;
        }
      }),
    );
    return all.filter((testimony) => testimony !== null);
  }

  /** Nothing where the same was said last of `whom`. */
  warnOnce(whom: string, sentence: string, warn: (sentence: string) => void): void {
    if (this.#said.get(whom) !== sentence) warn(sentence);
    this.#said.set(whom, sentence);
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

  /** From where `first` says, as far as it goes in that direction. */
  async *#pages(read: ReadEvents, first: EventsRequest): AsyncGenerator<EventsPage> {
    let request = first;
    for (let count = 0; count < maxPages; count++) {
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
      // What may be the way of the answer is no difference of clocks.
      this.#ahead.set(member, { ms: Math.abs(ms) <= tookMs / 2 + 1 ? 0 : Math.round(ms), tookMs });
    }
    return page;
  }
}
