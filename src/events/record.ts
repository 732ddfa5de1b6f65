/**
 * One event as a member recorded it: a line of JSON in its journal. Lines also come from other
 * members and versions, so decoding never throws. Invalid lines become null, and unknown event
 * names are kept.
 */
import { parseJson } from '../base/json.ts';

export type Fact = string | number | boolean | null;
export type Facts = Readonly<Record<string, Fact>>;

export interface EventRecord {
  /** On the observer's clock. */
  readonly atWallMs: number;
  /** As in the log: `vip.claimed`. */
  readonly event: string;
  /** The observer's latest Raft term; null if it had none yet. */
  readonly term: number | null;
  readonly facts: Facts;
}

const MAX_TEXT_CHARS = 300;
const MAX_FACTS = 12;
const MAX_LINE_CHARS = 8_192;
const namePattern = /^[a-z][a-z.-]{0,63}$/;
const factPattern = /^[A-Za-z][A-Za-z0-9]{0,31}$/;
/** The field names that every record or timeline entry has. */
const common: ReadonlySet<string> = new Set([
  ...['at', 'event', 'term'],
  ...['seenBy', 'message', 'addresses'],
]);

/** Encodes a line, including its newline. */
export function encodeRecord({ atWallMs, event, term, facts }: EventRecord): string {
  const bounded = Object.entries(facts)
    .filter(([name]) => isName(name))
    .slice(0, MAX_FACTS)
    .map(([name, fact]) => [name, typeof fact === 'string' ? shortened(fact) : fact]);
  const line = {
    at: new Date(atWallMs).toISOString(),
    event,
    term,
    ...Object.fromEntries(bounded),
  };
  return `${JSON.stringify(line)}\n`;
}

/** Null for an invalid line. */
export function decodeRecord(line: string): EventRecord | null {
  if (line.length > MAX_LINE_CHARS) return null;
  const value = parseJson(line);
  if (typeof value !== 'object' || value === null) return null;
  const { at, event, term, ...others } = value as Readonly<Record<string, unknown>>;
  const atWallMs = typeof at === 'string' ? Date.parse(at) : Number.NaN;
  if (Number.isNaN(atWallMs) || typeof event !== 'string' || !namePattern.test(event)) return null;
  const facts = Object.entries(others)
    .filter((entry): entry is [string, Fact] => isName(entry[0]) && isFact(entry[1]))
    .map(([name, fact]) => [name, typeof fact === 'string' ? plain(fact) : fact]);
  return {
    atWallMs,
    event,
    term: typeof term === 'number' ? term : null,
    facts: Object.fromEntries(facts.slice(0, MAX_FACTS)),
  };
}

/**
 * All records of a page, in their order.
 *
 * @param event if given, only the records with this event name are returned, and most other lines
 *   need not be parsed
 */
export function decodeRecords(lines: Uint8Array, event = ''): readonly EventRecord[] {
  const texts = Buffer.from(lines).toString('utf8').split('\n');
  const records = texts.filter((text) => text.includes(event)).map(decodeRecord);
  const wanted = records.filter((record) => record !== null);
  return event === '' ? wanted : wanted.filter((record) => record.event === event);
}

function isName(text: string): boolean {
  return factPattern.test(text) && !common.has(text);
}

function isFact(value: unknown): value is Fact {
  return value === null || ['string', 'number', 'boolean'].includes(typeof value);
}

/** Removes control characters, so that recorded text cannot control a terminal. */
function plain(text: string): string {
  return shortened(text.replaceAll(/\p{Cc}/gu, ' '));
}

function shortened(text: string): string {
  return text.length <= MAX_TEXT_CHARS ? text : `${text.slice(0, MAX_TEXT_CHARS - 1)}…`;
}
