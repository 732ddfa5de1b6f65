/**
 * Reads a spec file, tolerating common editor artifacts. Reports all mistakes at once, with line
 * numbers.
 */
import { errorCode, OperatingError } from '../base/errors.ts';
import { type Fields, isRecord } from '../base/json.ts';
import { nameOf, readInput } from '../cli-common/input.ts';
import type { Terminal } from '../cli-common/terminal.ts';
import { MAX_BACKENDS, MAX_FRONTENDS, MAX_VIPS } from '../cluster/spec/defaults.ts';
import { itemName } from '../cluster/spec/diff.ts';
import { MAX_POOLS } from '../cluster/spec/pools.ts';
import { MAX_PEERS } from '../cluster/spec/routing.ts';
import type { Mistake, ParsedYaml } from './yaml.ts';

/** The maximum number of mistakes to print. */
const MAX_SHOWN = 50;

export interface SpecFile {
  /** The parsed YAML, which the agent validates. */
  readonly document: unknown;
  /**
   * Passes the document to `apply`, and reports each validation error.
   *
   * @throws OperatingError what `apply` throws, `spec-invalid` with the lines of the file
   */
  checkedBy<T>(apply: (document: unknown) => Promise<T>): Promise<T>;
}

/** @throws OperatingError `file-unreadable`, `spec-too-large`, `not-yaml` */
export async function readSpecFile(terminal: Terminal, path: string): Promise<SpecFile> {
  // Strips Markdown code fences from text that was copied from documentation.
  const text = (await readInput(terminal, path)).replace(/^```.*$/gm, '');
  const name = nameOf(path);
  refuseEmpty(text, name);
  refuseExcess(text, name);
  const { parseYaml } = await import('./yaml.ts');
  const parsed = parseYaml(text);
  const mistakes = parsed.ok ? strangeLetters(text) : parsed.mistakes;
  if (!parsed.ok || mistakes.length > 0) {
    if (mistakes[0]?.isLimit) throw refusal(terminal, `${name} is too large`, 'not-yaml', mistakes);
    throw refusal(terminal, `${name} is not YAML`, 'not-yaml', causes(text, mistakes));
  }
  const { value: document } = parsed;
  return {
    document,
    async checkedBy(apply) {
      try {
        return await apply(document);
      } catch (error) {
        if (!(error instanceof OperatingError) || errorCode(error) !== 'spec-invalid') throw error;
        const problems = await problemsOf(error, document);
        const found = problems.map((problem) => placed(problem, parsed));
        if (found.length === 0) throw error;
        throw refusal(terminal, 'the spec is not valid', 'spec-invalid', causes(text, found));
      }
    },
  };
}

/**
 * Refuses an empty document, which is what a failed command leaves in a redirected file or a pipe.
 */
function refuseEmpty(text: string, name: string): void {
  if (/^(?![^\S\n]*(?:#|---|\.\.\.|$))/m.test(text)) return;
  throw new OperatingError({
    code: 'spec-empty',
    message: `${name} ${text.trim() === '' ? 'is empty' : 'contains only comments'}`,
    hint: 'nothing was changed; `holdfast get spec` prints a spec to begin with',
  });
}

/**
 * Refuses a file with far too many entries before it is parsed, because parsing takes seconds for
 * ten thousand entries. The entries are estimated by counting two keys in the raw text: `name`,
 * which the cluster, each frontend and each pool has, and `address`, which each VIP, static backend
 * and BGP peer has.
 */
function refuseExcess(text: string, name: string): void {
  const written = text.replace(/^[^\S\n]*#.*$/gm, '');
  const peers = /\bpeers["']?\s*:/.test(written) ? MAX_PEERS : 0;
  const rows = [
    ['name', MAX_FRONTENDS + MAX_POOLS + 1 + peers, `at most ${MAX_FRONTENDS} frontends`],
    ['address', MAX_VIPS + MAX_BACKENDS + peers, `at most ${MAX_BACKENDS} static backends`],
  ] as const;
  for (const [key, most, limit] of rows) {
    const count = written.match(new RegExp(`(?<![\\w.-])${key}["']?\\s*:`, 'g'))?.length ?? 0;
    if (count <= most) continue;
    throw new OperatingError({
      code: 'spec-too-large',
      message: `${name} has ${count} entries with ${key}:, and a spec has ${limit}`,
      hint: 'nothing was changed; check that it is the right file',
    });
  }
}

/**
 * Lists all of the document's problems. If the agent's reply was truncated and lacks the list, the
 * document is validated again here.
 */
async function problemsOf(error: OperatingError, document: unknown): Promise<readonly string[]> {
  const { problems } = error.facts;
  if (Array.isArray(problems)) return problems.map(String);
  const { parseSpecDocument } = await import('../cluster/spec/parse.ts');
  try {
    parseSpecDocument(document);
    return [];
  } catch (own) {
    const found = own instanceof OperatingError ? own.facts.problems : [];
    return Array.isArray(found) ? found.map(String) : [];
  }
}

/**
 * Finds the line of the file that a problem concerns. A problem's text begins with the path of its
 * key, as in `spec.vips[0].address: …`.
 */
function placed(text: string, parsed: ParsedYaml): Mistake {
  const [path = ''] = /^[^\s:]+(?=: )/.exec(text) ?? [];
  if (!parsed.ok || path === '') return { line: null, text };
  const keys = path === 'document' ? [] : path.split(/[.[\]]+/).filter((key) => key !== '');
  return { line: parsed.lineOf(keys), text: withHint(text) };
}

function withHint(problem: string): string {
  return problem + (hints.find(([pattern]) => pattern.test(problem))?.[1] ?? '');
}

/**
 * Reports the problems of a spec that has no file, because it was merged from a partial spec and
 * `live`. Its author cannot see the numbers of its entries, so they are replaced by names. If an
 * incomplete entry is not in `live`, its name is probably misspelled, and a further line says so.
 *
 * @returns any other error as it is
 */
export function explainMerged(
  terminal: Terminal,
  error: unknown,
  live: Fields,
  merged: Fields,
): unknown {
  const problems = error instanceof OperatingError && error.facts.problems;
  if (!Array.isArray(problems)) return error;
  const notes = new Set<string>();
  const withNames = (path: string, isIncomplete: boolean): string => {
    let [value, existing]: unknown[] = [merged, live];
    return path.replace(/\.(\w+)|\[(\d+)\]/g, (step, field, index, offset) => {
      const siblings: unknown[] = Array.isArray(existing) ? existing : [];
      [value, existing] = [Object(value)[field ?? index], Object(existing)[field]];
      if (field !== undefined || !isRecord(value)) return step;
      const [name, names] = [itemName(value, index), siblings.map(itemName)];
      existing = siblings[names.indexOf(name)];
      const choice = `to change an entry, name one of: ${names.join(', ')}`;
      if (isIncomplete && existing === undefined && names.length > 0)
        notes.add(`${path.slice(0, offset)}[${name}]: the cluster has no such entry; ${choice}`);
      return `[${name}]`;
    });
  };
  const texts = problems.map((problem: string) =>
    problem.replace(/\bspec(?:\.\w+|\[\d+\])+/g, (path) =>
      withNames(path, /is missing|needs at least/.test(problem)),
    ),
  );
  const mistakes = [...texts, ...notes].map((text) => ({ line: null, text: withHint(text) }));
  return refusal(terminal, 'the spec is not valid', 'spec-invalid', mistakes);
}

/** Hints for mistakes that are not obvious from the value. */
const hints: readonly (readonly [pattern: RegExp, hint: string])[] = [
  [/ must be a whole number \(is \d+\)$/, ': leave out the quotes'],
  [/ must be a boolean \(is (true|false|True|False|TRUE|FALSE)\)$/, ': leave out the quotes'],
  [/ \(is null\)$/, ': the key has no value'],
  [/ must be a string \(is \d+\)$/, ': write it with its unit, or in quotes'],
  [/ must be a string \(is (true|false|-?[\d.]+)\)$/, ': write it in quotes'],
  [/ must be a boolean \(is .*\)$/, ': write true or false'],
];

const lineComment = /(?:^|\s)#.*$/;

/** Finds invalid UTF-8 outside comments, which would silently change a value such as a path. */
function strangeLetters(text: string): Mistake[] {
  if (!text.includes('\ufffd')) return [];
  return text.split('\n').flatMap((line, index) => {
    if (!line.replace(lineComment, '').includes('\ufffd')) return [];
    return [
      { line: index + 1, text: 'it contains a character that is not UTF-8: save it as UTF-8' },
    ];
  });
}

/**
 * Chooses the mistakes to report. If they have a common cause, such as a template placeholder that
 * was not filled in, only that cause is returned. Otherwise all are returned, in line order.
 */
function causes(text: string, mistakes: readonly Mistake[]): readonly Mistake[] {
  for (const [index, line] of text.split('\n').entries()) {
    const [left] = /\{\{.{0,200}?\}\}|\{%.{0,200}?%\}/.exec(line.replace(lineComment, '')) ?? [];
    if (left === undefined) continue;
    return [{ line: index + 1, text: `it is an unrendered template (${left})` }];
  }
  const tab = mistakes.find((each) => each.text.includes('indented by a tab'));
  if (tab !== undefined) return [tab];
  return mistakes.toSorted((a, b) => (a.line ?? 0) - (b.line ?? 0));
}

/** A single mistake goes into the error message. Several are printed before it, one per line. */
function refusal(
  terminal: Terminal,
  what: string,
  code: string,
  mistakes: readonly Mistake[],
): OperatingError {
  const lines = mistakes.map(({ line, text }) => (line === null ? text : `line ${line}: ${text}`));
  const [only = ''] = lines;
  if (lines.length > 1) {
    const more = lines.length > MAX_SHOWN ? [`… and ${lines.length - MAX_SHOWN} more`] : [];
    terminal.err([...lines.slice(0, MAX_SHOWN), ...more, ''].join('\n'));
  }
  return new OperatingError({
    code,
    message: `${what}: ${lines.length > 1 ? `it has ${lines.length} errors, see above` : only}`,
    hint: 'nothing was changed; correct the document and apply it again',
    facts: { problems: mistakes.map(({ text }) => text) },
  });
}
