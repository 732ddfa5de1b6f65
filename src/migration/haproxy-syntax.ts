/**
 * Parses haproxy.cfg into sections, lines and words. It handles comments, quotes, escapes and
 * environment variables, but does not interpret directives.
 */
import { linesOf, type Place, refused } from './source.ts';

export interface Line extends Place {
  readonly words: readonly string[];
}

export interface Section extends Place {
  readonly kind: string;
  readonly name: string;
  /** The name of the `defaults` section that it inherits from. */
  readonly from?: string;
  readonly lines: readonly Line[];
}

/** A `frontend`, `backend` or `listen` section. */
export interface ProxySection extends Section {
  /** The lines of the `defaults` section that it inherits from, followed by its own lines. */
  readonly all: readonly Line[];
}

/** The most lines in a `defaults` section, which is copied into every proxy section. */
const MAX_DEFAULT_LINES = 1_000;
/** The longest name of a section. Every finding about the section repeats the name. */
const MAX_NAME_CHARS = 512;

const kinds = new Set(
  'global defaults frontend backend listen resolvers userlist peers program cache ring mailers'
    .split(' ')
    .concat('http-errors', 'fcgi-app', 'crt-store', 'log-forward', 'traces'),
);

export function readSections(
  text: string,
  file: string,
  variables: Readonly<Record<string, string>>,
): readonly Section[] {
  const sections: (Section & { readonly lines: Line[] })[] = [];
  for (const [index, line] of linesOf(text, file).entries()) {
    const place = { file, line: index + 1 };
    const words = wordsOf(line, place, variables);
    const [first] = words;
    if (first === undefined) continue;
    if (kinds.has(first)) {
      const at = words.indexOf('from');
      const [, name = '', address] = at < 0 ? words : words.slice(0, at);
      if (name.length > MAX_NAME_CHARS) {
        throw refused(place, `the section's name has more than ${MAX_NAME_CHARS} characters`);
      }
      // Old versions of HAProxy accept a bind address after the section's name.
      const lines = address?.includes(':') ? [{ ...place, words: ['bind', address] }] : [];
      const parent = at < 0 ? {} : { from: words[at + 1] ?? '' };
      sections.push({ ...place, kind: first, name, lines, ...parent });
    } else if (first.startsWith('.')) {
      throw refused(
        place,
        `${first}: conditional blocks are not supported; use a copy without them`,
      );
    } else {
      const section = sections.at(-1);
      if (section === undefined) {
        throw refused(place, 'this line is outside any section, so this is not a haproxy.cfg');
      }
      section.lines.push({ ...place, words });
    }
  }
  return sections;
}

export function proxiesOf(sections: readonly Section[]): readonly ProxySection[] {
  const proxies: ProxySection[] = [];
  const named = new Map<string, readonly Line[]>();
  let latest: readonly Line[] = [];
  for (const section of sections) {
    const { kind, from, lines } = section;
    const parent = from === undefined ? null : named.get(from);
    if (parent === undefined) throw refused(section, 'its defaults section is not in this file');
    if (kind === 'defaults') {
      latest = [...(parent ?? []), ...lines];
      if (latest.length > MAX_DEFAULT_LINES) {
        throw refused(section, `the defaults have more than ${MAX_DEFAULT_LINES} lines`);
      }
      named.set(section.name, latest);
    } else if (['frontend', 'backend', 'listen'].includes(kind)) {
      proxies.push({ ...section, all: [...(parent ?? latest), ...lines] });
    }
  }
  return proxies;
}

export function startingWith(lines: readonly Line[], ...start: readonly string[]): readonly Line[] {
  return lines.filter(({ words }) => start.every((word, at) => words[at] === word));
}

const lineBreaks: Readonly<Record<string, string>> = { r: '\r', n: '\n' };

/**
 * `\` escapes the next character, except that `\r` and `\n` are line breaks. Variables are expanded
 * only in double quotes.
 */
function wordsOf(
  line: string,
  place: Place,
  variables: Readonly<Record<string, string>>,
): readonly string[] {
  const words: string[] = [];
  let word: string | null = null;
  let quote = '';
  for (let at = 0; at < line.length; at++) {
    const letter = line.charAt(at);
    const variable = quote === '"' && letter === '$' ? variableAt(line, at) : null;
    if (variable !== null) {
      word = (word ?? '') + valueIn(variable, place, variables);
      at += variable.length - 1;
    } else if (letter === '\\' && quote !== "'" && at + 1 < line.length) {
      const escaped = line.charAt(++at);
      word = (word ?? '') + (lineBreaks[escaped] ?? escaped);
    } else if (quote !== '') {
      if (letter === quote) quote = '';
      else word = (word ?? '') + letter;
    } else if (letter === '"' || letter === "'") {
      quote = letter;
      word ??= '';
    } else if (letter === '#') break;
    else if (/\s/.test(letter)) {
      if (word !== null) words.push(word);
      word = null;
    } else word = (word ?? '') + letter;
  }
  if (quote !== '') throw refused(place, 'a quote is not closed');
  if (word !== null) words.push(word);
  return words;
}

interface Variable {
  readonly name: string;
  readonly otherwise: string | undefined;
  readonly length: number;
}

/** `$NAME`, `${NAME}` or `${NAME-value}`. */
function variableAt(line: string, at: number): Variable | null {
  const found = /^\$(?:\{(\w+)(?:\[\*\])?(?:-([^}]*))?\}|([A-Za-z_]\w*))/.exec(
    line.slice(at, at + 1_024),
  );
  if (found === null) return null;
  const [whole, braced, otherwise, bare] = found;
  return { name: braced ?? bare ?? '', otherwise, length: whole.length };
}

function valueIn(
  { name, otherwise }: Variable,
  place: Place,
  variables: Readonly<Record<string, string>>,
): string {
  const value = Object.hasOwn(variables, name) ? variables[name] : otherwise;
  if (value !== undefined) return value;
  throw refused(place, `the variable ${name} has no value here`, `add --set ${name}=VALUE`);
}
