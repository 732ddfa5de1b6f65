/**
 * Source locations and errors for the parsers of other tools' files. Nothing here quotes a line,
 * because it may contain a password.
 */
import { OperatingError } from '../base/errors.ts';

export interface Place {
  readonly file: string;
  /** Counts from 1. */
  readonly line: number;
}

/** A finding: a directive of the old tool that is neither translated exactly nor harmless. */
export interface Remark extends Place {
  /** The directive's keyword or name. Never its value, which may be a secret. */
  readonly what: string;
  readonly why: string;
  /** Affects traffic or access: `migrate run` refuses until the user accepts it. */
  readonly blocking?: boolean;
}

/** A finding that affects traffic or access, or whose effect is unknown. */
export function blocker({ file, line }: Place, what: string, why: string): Remark {
  return { file, line, what, why, blocking: true };
}

/** A finding that clients do not notice. */
export function note({ file, line }: Place, what: string, why: string): Remark {
  return { file, line, what, why, blocking: false };
}

/**
 * Appends items whose number grows with the size of the file. `list.push(...items)` would pass each
 * item as an argument, and overflows the stack at about 120,000 of them.
 */
export function append<T>(list: T[], items: readonly T[]): void {
  for (const item of items) list.push(item);
}

/** The most lines that a file may have. The largest real files have a few thousand. */
const MAX_LINES = 50_000;

export function linesOf(text: string, file: string): readonly string[] {
  const lines = text.replace(/^\ufeff/, '').split(/\r\n|\n|\r/);
  if (lines.length <= MAX_LINES) return lines;
  throw refused({ file, line: MAX_LINES }, `it has more than ${MAX_LINES} lines`);
}

/**
 * The limit for {@link Expansion}. It is enough for the most frontends that a spec can have, each
 * with the most backends.
 */
const MAX_EXPANDED_LINES = 600_000;

/**
 * Limits the work that one file can cause. Many listeners can share one backend, and each listener
 * gets its own copy of the backend's servers, so a short file can describe millions of servers. A
 * parser therefore calls `add` before it rereads or copies lines, and the file is refused once the
 * total is too large.
 */
export class Expansion {
  #lines = 0;

  /** @throws OperatingError `old-tool-unreadable` once the file's total exceeds the limit */
  add(place: Place, lines: number): void {
    this.#lines += lines;
    if (this.#lines <= MAX_EXPANDED_LINES) return;
    const why = `its listeners and their backends expand to more than ${MAX_EXPANDED_LINES} lines`;
    throw refused(place, why);
  }
}

export function refused({ file, line }: Place, why: string, hint?: string): OperatingError {
  return new OperatingError({
    code: 'old-tool-unreadable',
    message: `${file}, line ${line}: ${why}`,
    hint: hint ?? 'nothing was changed; correct the file, or take that part out of a copy of it',
  });
}

/** A whole number within bounds, or null. */
export function wholeNumber(text: string | undefined, least: number, most: number): number | null {
  if (text === undefined || !/^\d{1,9}$/.test(text)) return null;
  const value = Number(text);
  return value >= least && value <= most ? value : null;
}

export function placeOf({ file, line }: Place): Place {
  return { file, line };
}

/**
 * Returns a function that tests whether a word is in `list`. The list is separated by whitespace,
 * and a `*` in it matches any text.
 */
export function keywords(list: string): (word: string) => boolean {
  const alternatives = list.replaceAll('.', '\\.').replaceAll('*', '.*').split(/\s+/);
  const pattern = new RegExp(`^(?:${alternatives.join('|')})$`);
  return (word) => word.length <= 100 && pattern.test(word);
}
