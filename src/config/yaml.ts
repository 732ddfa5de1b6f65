/**
 * The program's only YAML reader, which uses bounded time and memory. The `yaml` library parses the
 * syntax, but this file converts the result to JavaScript values. The library's own conversion is
 * not used, because its time grows quadratically with the number of keys and aliases, and
 * exponentially with merges (`<<`).
 */
import { createReadStream } from 'node:fs';
import {
  Composer,
  type CST,
  isAlias,
  isMap,
  isNode,
  isScalar,
  isSeq,
  Lexer,
  LineCounter,
  Parser,
  type YAMLMap,
  type YAMLSeq,
} from 'yaml';
import { decodeText } from './text.ts';

/**
 * The limits for any input. They are high enough for a spec that is as large as its schema allows.
 */
const limits = {
  bytes: 4 * 1024 * 1024,
  tokens: 1_200_000,
  documents: 5_000,
  depth: 64,
  keys: 5_000,
  items: 20_000,
  values: 500_000,
  errors: 1_000,
} as const;
/**
 * Every 64 characters of a string count as one value against the limit on values. Otherwise many
 * aliases of one long string could expand to a huge result within that limit.
 */
const CHARS_PER_VALUE = 64;

export interface Mistake {
  /** Counts from 1; null if it concerns the whole text. */
  readonly line: number | null;
  readonly text: string;
  /**
   * True if the input exceeds a limit. In that case `text` contains nothing from the file, whereas
   * the text of a syntax error may quote it.
   */
  readonly isLimit?: boolean;
  /** The input has no document, or only comments. */
  readonly isEmpty?: boolean;
}

export interface YamlDocument {
  readonly value: unknown;
  /**
   * The line of the value at a path of keys. If there is no such value, it is the line of the
   * nearest ancestor. If the path leads to a `|` block, a further number selects one of the block's
   * lines, counting from 1.
   */
  readonly lineOf: (path: readonly (string | number)[]) => number | null;
}

/**
 * How to read unquoted values. `core` is the schema of YAML 1.2. The dialect `kubectl` also accepts
 * YAML 1.1's booleans (`no`, `on`) and octal numbers, as kubectl does.
 */
export type Dialect = 'core' | 'kubectl';

interface Failure {
  readonly ok: false;
  readonly mistakes: readonly Mistake[];
}

export type ParsedYaml = ({ readonly ok: true } & YamlDocument) | Failure;
export type ParsedYamlStream =
  | { readonly ok: true; readonly documents: readonly (YamlDocument & { readonly line: number })[] }
  | Failure;

/** @throws the error of the file system */
export async function readYamlFile(path: string): Promise<ParsedYaml> {
  const bytes = Buffer.concat(await createReadStream(path, { end: limits.bytes }).toArray());
  if (bytes.length <= limits.bytes) return parseYaml(decodeText(bytes));
  return failure(exceeded(null, `${limits.bytes / 2 ** 20} MiB`).mistake);
}

/** Parses exactly one document. */
export function parseYaml(text: string): ParsedYaml {
  const parsed = parseYamlStream(text);
  if (!parsed.ok) return parsed;
  const [first, second] = parsed.documents;
  if (first === undefined) return failure({ line: null, text: 'it is empty', isEmpty: true });
  if (second === undefined) return { ok: true, value: first.value, lineOf: first.lineOf };
  return failure({
    line: second.line,
    text: 'a second document begins here, but only one is allowed',
  });
}

/** Parses all documents, and skips the empty ones. */
export function parseYamlStream(text: string, dialect: Dialect = 'core'): ParsedYamlStream {
  try {
    return new Reader(dialect).read(text);
  } catch (error) {
    if (error instanceof Abort) return failure(error.mistake);
    throw error;
  }
}

export function mistakeText({ line, text }: Mistake): string {
  return line === null ? text : `line ${line}: ${text}`;
}

class Abort extends Error {
  readonly mistake: Mistake;

  constructor(mistake: Mistake) {
    super(mistake.text);
    this.mistake = mistake;
  }
}

interface Anchored {
  readonly value: unknown;
  readonly size: number;
  readonly height: number;
}

type ErrorSource = number | readonly [number, ...number[]] | { readonly offset: number };

class Reader {
  readonly #lines = new LineCounter();
  readonly #mistakes: Mistake[] = [];
  /** Where the entries of each mapping and list begin. */
  readonly #offsets = new Map<unknown, Map<string, number>>();
  readonly #anchors = new Map<string, Anchored>();
  /** Where the keys of `|` blocks begin. */
  readonly #blocks = new Set<number>();
  readonly #dialect: Dialect;
  #values = 0;
  #deepest = 0;

  constructor(dialect: Dialect) {
    this.#dialect = dialect;
  }

  read(text: string): ParsedYamlStream {
    const composer = new Composer({ merge: true, uniqueKeys: false, logLevel: 'error' });
    // Replace the library's error handler. It keeps an Error with a stack trace for every problem,
    // so a file with very many problems would use too much memory.
    Object.assign(composer, {
      onError: (at: ErrorSource, code: string, message: string, isWarning?: boolean): void => {
        const offset = typeof at === 'number' ? at : 'offset' in at ? at.offset : at[0];
        if (!isWarning) this.#report(offset, words(code, message));
      },
    });
    const composed = [...composer.compose(this.#syntax(text))];
    for (const { pos, code, message } of composed.flatMap(({ errors }) => errors))
      this.#report(pos[0], words(code, message));
    if (this.#mistakes.length > 0) return failure(...this.#mistakes);
    const documents = composed.flatMap(({ contents, range }) => {
      this.#anchors.clear();
      const value = this.#value(contents, 0);
      const start = offsetOf(contents);
      const lineOf: YamlDocument['lineOf'] = (path) => this.#lineOf(value, start, path);
      return value === null ? [] : [{ value, lineOf, line: this.#lineAt(range[0]) }];
    });
    return this.#mistakes.length > 0 ? failure(...this.#mistakes) : { ok: true, documents };
  }

  /** Checks the limits while the syntax tree grows. */
  #syntax(text: string): CST.Token[] {
    const parser = new Parser(this.#lines.addNewLine);
    this.#lines.addNewLine(0);
    const tokens: CST.Token[] = [];
    let documents = 0;
    const add = (token: CST.Token): void => {
      if (token.type === 'error') this.#report(token.offset, words('', token.message));
      else tokens.push(token);
      if (token.type === 'document' && ++documents > limits.documents)
        throw exceeded(this.#lineAt(token.offset), `${limits.documents} documents`);
    };
    let count = 0;
    for (const lexeme of new Lexer().lex(text)) {
      // Counting tokens is much cheaper than parsing them. So once the text turns out to be large,
      // count them all first, to refuse an oversized text early.
      if (++count === limits.tokens / 100) refuseTooManyTokens(text);
      for (const token of parser.next(lexeme)) add(token);
      const limit = limitExceededBy(parser.stack);
      if (limit !== null) throw exceeded(this.#lineAt(parser.offset), limit);
    }
    for (const token of parser.end()) add(token);
    return tokens;
  }

  #value(node: unknown, depth: number): unknown {
    if (isAlias(node)) {
      const target = this.#anchors.get(node.source);
      if (target !== undefined) this.#count(node, target.size, depth + target.height);
      else
        this.#report(
          offsetOf(node),
          `the alias *${node.source} has no anchor (&) that ends before it`,
        );
      return target?.value ?? null;
    }
    if (!isNode(node)) {
      if (node !== null) this.#report(0, 'the tags !!omap and !!pairs are not supported');
      return null;
    }
    const [values, deepest] = [this.#values, this.#deepest];
    this.#deepest = 0;
    let value: unknown;
    if (isMap(node)) value = this.#mapping(node, depth + 1);
    else if (isSeq(node)) value = this.#list(node, depth + 1);
    else value = (this.#dialect === 'kubectl' ? olderScalar(node) : null) ?? node.toJSON() ?? null;
    this.#count(
      node,
      1 + (typeof value === 'string' ? Math.floor(value.length / CHARS_PER_VALUE) : 0),
      depth,
    );
    if (node.anchor)
      this.#anchors.set(node.anchor, {
        value,
        size: this.#values - values,
        height: this.#deepest - depth,
      });
    this.#deepest = Math.max(deepest, this.#deepest);
    return value;
  }

  #list({ items }: YAMLSeq, depth: number): unknown[] {
    const list = items.map((item) => this.#value(item, depth));
    this.#offsets.set(list, new Map(items.map((item, index) => [`${index}`, offsetOf(item)])));
    return list;
  }

  #mapping({ items }: YAMLMap, depth: number): object {
    const entries = new Map<string, unknown>();
    const offsets = new Map<string, number>();
    const merged: object[] = [];
    for (const pair of items) {
      const offset = offsetOf(pair.key);
      // The library represents the key `<<` by a symbol.
      if (isScalar(pair.key) && typeof pair.key.value === 'symbol') {
        const sources = [this.#value(pair.value, depth - 1)].flat();
        if (sources.every(isMapping)) merged.push(...sources);
        else this.#report(offset, '<< needs a mapping or a list of mappings');
        continue;
      }
      const name = this.#value(pair.key, depth) ?? '';
      if (typeof name === 'object') this.#report(offset, 'a key cannot be a mapping or a list');
      const key = typeof name === 'object' ? `${offset}` : String(name);
      if (entries.has(key)) this.#report(offset, 'map keys must be unique');
      entries.set(key, this.#value(pair.value, depth));
      if (isScalar(pair.value) && pair.value.type === 'BLOCK_LITERAL') this.#blocks.add(offset);
      offsets.set(key, offset);
    }
    for (const source of merged) {
      for (const [key, offset] of this.#offsets.get(source) ?? []) {
        if (entries.has(key)) continue;
        entries.set(key, Reflect.get(source, key));
        offsets.set(key, offset);
      }
    }
    const mapping = Object.fromEntries(entries);
    this.#offsets.set(mapping, offsets);
    return mapping;
  }

  #count(node: unknown, size: number, depth: number): void {
    this.#values += size;
    this.#deepest = Math.max(this.#deepest, depth);
    if (depth > limits.depth) throw exceeded(this.#lineAt(offsetOf(node)), nestingLimit);
    if (this.#values <= limits.values) return;
    const text = `its aliases (*) expand to more than ${limits.values} values`;
    const line = this.#lineAt(offsetOf(node));
    throw isAlias(node)
      ? new Abort({ line, text, isLimit: true })
      : exceeded(line, `${limits.values} values`);
  }

  #report(offset: number, text: string): void {
    this.#mistakes.push({ line: this.#lineAt(offset), text });
    const [first] = this.#mistakes;
    if (first !== undefined && this.#mistakes.length > limits.errors)
      throw new Abort({
        ...first,
        text: `${first.text} (the first of over ${limits.errors} errors)`,
      });
  }

  #lineOf(root: unknown, start: number, path: readonly (string | number)[]): number {
    let [value, offset] = [root, start];
    for (const key of path) {
      if (typeof value === 'string' && typeof key === 'number' && this.#blocks.has(offset))
        return this.#lineAt(offset) + key;
      const found = this.#offsets.get(value)?.get(`${key}`);
      if (found === undefined) break;
      [value, offset] = [Reflect.get(value as object, key), found];
    }
    return this.#lineAt(offset);
  }

  #lineAt(offset: number): number {
    return this.#lines.linePos(offset).line;
  }
}

const nestingLimit = `${limits.depth} levels of nesting`;

/**
 * The value of a YAML 1.1 boolean or octal number, as kubectl reads it; null for anything else. The
 * library's YAML 1.1 schema is not used, because it would also read `64512:10` as a number, which
 * kubectl does not.
 */
function olderScalar(node: unknown): boolean | number | null {
  if (!isScalar(node) || node.type !== 'PLAIN' || node.tag !== undefined) return null;
  const { source = '' } = node;
  if (/^(?:y|Y|yes|Yes|YES|on|On|ON)$/.test(source)) return true;
  if (/^(?:n|N|no|No|NO|off|Off|OFF)$/.test(source)) return false;
  return /^0[0-7]+$/.test(source) ? Number.parseInt(source, 8) : null;
}

function refuseTooManyTokens(text: string): void {
  let count = 0;
  for (const _ of new Lexer().lex(text))
    if (++count > limits.tokens) throw exceeded(null, `${limits.tokens} YAML tokens`);
}

function limitExceededBy(stack: readonly CST.Token[]): string | null {
  // The parser's stack has two entries that are no level of nesting: the document and a scalar.
  if (stack.length > limits.depth + 2) return nestingLimit;
  const top = stack.at(-1);
  if (top === undefined || !('items' in top)) return null;
  // The last item is not counted, because it may be only a comment or a trailing comma.
  const count = top.items.length - 1;
  if (top.type === 'block-map' || (top.type === 'flow-collection' && top.start.source === '{'))
    return count > limits.keys ? `${limits.keys} keys in one mapping` : null;
  return count > limits.items ? `${limits.items} items in one list` : null;
}

function exceeded(line: number | null, limit: string): Abort {
  return new Abort({ line, text: `it exceeds the limit of ${limit}`, isLimit: true });
}

function failure(...mistakes: readonly Mistake[]): Failure {
  return { ok: false, mistakes };
}

function offsetOf(node: unknown): number {
  return (isNode(node) ? node.range?.[0] : undefined) ?? 0;
}

function isMapping(value: unknown): value is object {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function words(code: string, message: string): string {
  if (code === 'TAB_AS_INDENT') return 'it is indented by a tab, but YAML requires spaces';
  const [first = ''] = message.split('\n');
  return first.charAt(0).toLowerCase() + first.slice(1).replace(/[:.]$/, '');
}
