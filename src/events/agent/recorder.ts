/**
 * Records events for `holdfast events`, with a short delay and one write at a time. A stalled or
 * full disk loses events but affects nothing else.
 */
import { type Clock, type Millis, type Timer, within } from '../../base/clock.ts';
import { describeError } from '../../base/errors.ts';
import type { Fields, Logger } from '../../base/log.ts';
import type { EventsPage } from '../../cluster/operations.ts';
import type { Journal, JournalPage, JournalQuery } from '../../storage/journal.ts';
import { decodeRecords } from '../record.ts';
import { EventWriter, type Note } from '../writer.ts';

/**
 * Events are written after this delay, so that the write does not slow down the election or the
 * move of a VIP that they report.
 */
const WRITE_AFTER_MS: Millis = 1_000;
const RETRY_MS: Millis = 30_000;
/** While writes fail, the oldest events beyond this are dropped. */
const MAX_WAITING = 200;
/** How long a stopping agent waits for its last write. */
const FINAL_WRITE_MS: Millis = 500;
/**
 * How much of the journal's end is read to find its last event. It is enough for one whole line,
 * even if that is followed by a line that a power failure has truncated.
 */
const LAST_LINES_BYTES = 16 * 1024;
/**
 * The wall clock may drift from the monotonic clock by this share of the elapsed time. A larger
 * difference means that the wall clock was set.
 */
const CLOCK_DRIFT = 0.001;
const CLOCK_STEP_MS: Millis = 1_000;

/** The previous agent process. */
export interface FormerAgent {
  /** It was stopped, it crashed or was killed, or the host went down. */
  readonly end: 'stopped' | 'ended' | 'host-down';
  /** The time of its last event. */
  readonly lastWallMs: number;
}

export interface RecorderDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly journal: Pick<Journal, 'append' | 'appendNow' | 'read'>;
  readonly hostUptimeMs: () => Millis;
}

export class Recorder {
  readonly #deps: RecorderDeps;
  readonly #writer = new EventWriter();
  #noted: Note[] = [];
  /** Lines that have not been written yet. */
  #lines: readonly string[] = [];
  #term: number | null = null;
  /** The offset of the wall clock from the monotonic clock. */
  #wallOffset: { readonly ms: number; readonly at: Millis } | null = null;
  #timer: Timer | null = null;
  /**
   * The latest write. It is null until `start` is called, and nothing is written before then,
   * because the data directory might still belong to another agent.
   */
  #writing: Promise<void> | null = null;
  #isClosed = false;

  constructor(deps: RecorderDeps) {
    this.#deps = deps;
  }

  /**
   * Starts writing, and returns what the journal says about the previous agent. Events that were
   * noted before this call are written after the event `agent.started`.
   */
  async start(version: string): Promise<FormerAgent | null> {
    const started = this.#noteOf('agent.started', {});
    const former = await this.#formerAgent();
    const fields = { version, former: former?.end ?? null };
    this.#noted = [{ ...started, fields }, ...this.#noted];
    this.#writing = Promise.resolve();
    this.#writeAfter(WRITE_AFTER_MS);
    return former;
  }

  sawTerm(term: number): void {
    this.#term = term;
  }

  /**
   * Buffers an event for a later write. This is cheap, so that it cannot delay the claim of a VIP.
   *
   * @param atWallMs when the event happened; by default now
   */
  note(event: string, fields: Fields, atWallMs?: number): void {
    if (this.#isClosed) return;
    this.checkClock();
    const note = this.#noteOf(event, fields);
    this.#noted.push(atWallMs === undefined ? note : { ...note, atWallMs });
    if (this.#noted.length > MAX_WAITING) this.#noted.shift();
    this.#writeAfter(WRITE_AFTER_MS);
  }

  /** Detects a step of the wall clock. Call it periodically. */
  checkClock(): void {
    const { clock } = this.#deps;
    const at = clock.now();
    const ms = clock.wallNow() - at;
    const before = this.#wallOffset;
    this.#wallOffset = { ms, at };
    if (before === null) return;
    const byMs = Math.round(ms - before.ms);
    const isSet = Math.abs(byMs) >= CLOCK_STEP_MS + (at - before.at) * CLOCK_DRIFT;
    if (isSet) this.note('clock.set', { byMs });
  }

  async read(query: JournalQuery): Promise<JournalPage> {
    await this.#write();
    return this.#deps.journal.read(query);
  }

  /**
   * Reads a page of events and adds this host's present time, with which a reader on another host
   * can correct for the difference between their clocks.
   */
  async readPage(query: JournalQuery): Promise<EventsPage> {
    return { ...(await this.read(query)), wallNowMs: this.#deps.clock.wallNow() };
  }

  /** Writes synchronously, for a process that is about to exit. */
  flushSync(): void {
    if (this.#writing === null) return;
    try {
      this.#deps.journal.appendNow(this.#takeLines().join(''));
    } catch {
      // The events are lost here, but the agent's log has them as well.
    }
  }

  async close(): Promise<void> {
    this.note('agent.stopped', {});
    this.#isClosed = true;
    this.#timer?.cancel();
    await within(this.#deps.clock, FINAL_WRITE_MS, this.#write());
  }

  #noteOf(event: string, fields: Fields): Note {
    const { clock } = this.#deps;
    return { event, fields, term: this.#term, now: clock.now(), wallNowMs: clock.wallNow() };
  }

  #writeAfter(delayMs: Millis): void {
    if (this.#timer !== null || this.#writing === null || this.#isClosed) return;
    this.#timer = this.#deps.clock.after(delayMs, () => void this.#write());
  }

  /** Resolves when all pending events are written, or the write has failed. */
  #write(): Promise<void> {
    if (this.#writing === null) return Promise.resolve();
    this.#timer?.cancel();
    this.#timer = null;
    this.#writing = this.#writing.then(() => this.#writeAll());
    return this.#writing;
  }

  async #writeAll(): Promise<void> {
    const lines = this.#takeLines();
    if (lines.length === 0) return;
    const { journal, clock, log } = this.#deps;
    try {
      await journal.append(lines.join(''), clock.wallNow());
    } catch (error) {
      log.debug('events.not-written', { why: describeError(error) });
      this.#lines = lines.slice(-MAX_WAITING);
      this.#writeAfter(RETRY_MS);
    }
  }

  #takeLines(): readonly string[] {
    const lines = this.#noted.map((note) => this.#writer.lineOf(note));
    const all = [...this.#lines, ...lines.filter((line) => line !== null)];
    this.#noted = [];
    this.#lines = [];
    return all;
  }

  async #formerAgent(): Promise<FormerAgent | null> {
    const { journal, clock, hostUptimeMs } = this.#deps;
    try {
      const { lines } = await journal.read({ after: null, before: null });
      const last = decodeRecords(lines.subarray(-LAST_LINES_BYTES)).at(-1);
      if (last === undefined) return null;
      const isOlder = last.atWallMs < clock.wallNow() - hostUptimeMs();
      const end = last.event === 'agent.stopped' ? 'stopped' : isOlder ? 'host-down' : 'ended';
      return { end, lastWallMs: last.atWallMs };
    } catch {
      return null;
    }
  }
}
