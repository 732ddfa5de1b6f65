/**
 * The program's only YAML reader. The `yaml` library parses the text and converts it to values.
 * This file bounds the time and memory that this takes, and finds the line of each mistake.
 */
import { createReadStream } from 'node:fs';
import {
  CST,
  type Document,
  isMap,
  isNode,
  isPair,
  isScalar,
  isSeq,
  Lexer,
  LineCounter,
  type Node,
  type Pair,
  parseAllDocuments,
  type Scalar,
  stringify,
  visit,
  type YAMLError,
  YAMLMap,
} from 'yaml';
import { defined } from '../base/assert.ts';
import { type Fields, isRecord } from '../base/json.ts';
import { decodeText } from './text.ts';

/**
 * The limits for any input. They are high enough for a spec that is as large as its schema allows.
 */
const limits = {
  bytes: 4 * 1024 * 1024,
  tokens: 1_200_000,
  documents: 5_000,
  depth: 64,
  values: 500_000,
} as const;
const nestingLimit = `${limits.depth} levels of nesting`;
const MAX_MISTAKES = 1_000;
/**
 * Every 64 characters of a string count as one value against the limit on values. Otherwise many
 * aliases of one long string could expand to a huge result within that limit.
 */
const CHARS_PER_VALUE = 64;

const parseOptions = {
  merge: true,
  // The library's check for repeated keys takes quadratic time, so `checkKeys` replaces it.
  uniqueKeys: false,
  resolveKnownTags: false,
  prettyErrors: false,
} as const;

export interface Mistake {
  /** Counts from 1; null if it concerns the whole text. */
  readonly line: number | null;
  readonly text: string;
  /**
   * True if the input exceeds a limit. In that case `text` contains nothing from the file, whereas
   * the text of a syntax error may quote it.
   */
  readonly isLimit?: boolean;
  /** `text` names a character that an editor does not show, and quotes nothing from the file. */
  readonly isStrayCharacter?: boolean;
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

/**
 * Stands for an unquoted value that has a stray character. kubectl prints such values without
 * quotes, for example an annotation that was pasted from a web page. They are a mistake only if the
 * caller needs them.
 */
export class StrayValue {
  readonly mistake: Mistake;

  constructor(mistake: Mistake) {
    this.mistake = mistake;
  }
}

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
  return failure(exceeded(null, `${limits.bytes / 2 ** 20} MiB`));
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

/**
 * Parses all documents, and skips the empty ones.
 *
 * @param strayValues with `mark`, a value that has a stray character becomes a {@link StrayValue}
 */
export function parseYamlStream(
  text: string,
  dialect: Dialect = 'core',
  strayValues: 'refuse' | 'mark' = 'refuse',
): ParsedYamlStream {
  const strays: Mistake[] = [];
  const refusal = checkTokens(text, strays);
  if (strays[0] !== undefined && strayValues === 'refuse') return failure(strays[0]);
  if (refusal !== null) return failure(refusal);
  const parsed = parseChecked(text, dialect, strays.length > 0);
  if (parsed.ok) return parsed;
  // A stray character in the indentation causes a syntax error on or near its line.
  const [first] = parsed.mistakes;
  const distance = ({ line }: Mistake): number => Math.abs((line ?? 0) - (first?.line ?? 0));
  const [nearest] = first?.isLimit ? [] : strays.toSorted((a, b) => distance(a) - distance(b));
  return nearest === undefined || first?.isStrayCharacter ? parsed : failure(nearest);
}

/** Parses a text that has passed {@link checkTokens}. */
function parseChecked(text: string, dialect: Dialect, hasStrays: boolean): ParsedYamlStream {
  const lineCounter = new LineCounter();
  const lineAt = (offset: number): number => lineCounter.linePos(offset).line;
  let documents: Document.Parsed[];
  // The library keeps an Error for each mistake, and their stack traces could fill the memory.
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = 0;
  try {
    documents = parseAllDocuments(text, { ...parseOptions, lineCounter });
  } catch (error) {
    // The library's parser is recursive.
    if (error instanceof RangeError) return failure(exceeded(null, nestingLimit));
    throw error;
  } finally {
    Error.stackTraceLimit = stackTraceLimit;
  }
  const errors = documents.flatMap((it) => it.errors).slice(0, MAX_MISTAKES);
  if (errors.length > 0) return failure(...errors.map((it) => syntaxMistake(it, lineAt)));
  const strayKey = hasStrays ? markStrayValues(documents, text, lineAt) : null;
  if (strayKey !== null) return failure(strayKey);
  const aliasMistake = expandAliases(documents, lineAt);
  if (aliasMistake !== null) return failure(aliasMistake);
  const mistakes = documents.flatMap((document) => checkKeys(document, lineAt));
  if (mistakes.length > 0) return failure(...mistakes.slice(0, MAX_MISTAKES));
  const converted = documents.map((document) => {
    if (dialect === 'kubectl') visit(document, { Scalar: (_, node) => readAsKubectl(node) });
    const lineOf: YamlDocument['lineOf'] = (path) => findLine(document.contents, path, lineAt);
    return { value: document.toJS() as unknown, line: lineAt(document.range[0]), lineOf };
  });
  return { ok: true, documents: converted.filter(({ value }) => value !== null) };
}

/** Quotes all strings if one has a character that {@link parseYaml} refuses outside quotes. */
export function formatYaml(value: unknown): string {
  const text = stringify(value);
  if (!strayCharacter.test(text)) return text;
  return stringify(value, { defaultStringType: 'QUOTE_DOUBLE', defaultKeyType: 'PLAIN' });
}

/**
 * Applies JSON merge patches to a mapping that {@link parseYaml} accepts, and keeps its comments.
 *
 * With an alias (`*name`) or a merge key (`<<`), one node stands for several values, and an edit
 * would change them all. So these are first replaced by copies of their values.
 */
export function patchYaml(text: string, patches: readonly Fields[]): string {
  const found = parseAllDocuments(text, parseOptions).find(({ contents }) => isMap(contents));
  const document: Document = defined(found, 'a mapping');
  const copy = (node: Node): Node => document.createNode(node.toJS(document));
  visit(document, { Alias: (_, alias) => copy(alias) });
  visit(document, { Map: (_, map) => (map.items.some(isMerge) ? copy(map) : undefined) });
  const apply = (path: readonly string[], value: unknown): void => {
    if (value === undefined) return;
    if (value === null) document.deleteIn(path);
    else if (!isRecord(value)) document.setIn(path, value);
    else {
      if (!isMap(document.getIn(path))) document.setIn(path, new YAMLMap());
      for (const [key, inner] of Object.entries(value)) apply([...path, key], inner);
    }
  };
  for (const patch of patches) apply([], patch);
  return document.toString();
}

export function mistakeText({ line, text }: Mistake): string {
  return line === null ? text : `line ${line}: ${text}`;
}

type LineAt = (offset: number) => number;

/** Characters that YAML takes as part of a word, although an editor shows a space or nothing. */
const oddSpace = '[\\u00a0\\u1680\\u2000-\\u200d\\u202f\\u205f\\u3000]';
const invisible = '[\\0\\u0085\\u200b\\u2028\\u2029\\u2060\\ufeff]';
/** A no-break space inside a word, such as a file name, may be meant, and is not matched. */
const strayCharacter = new RegExp(
  `${invisible}|(?<=^|[\\s:,-])${oddSpace}|${oddSpace}(?=[\\s#]|$)`,
);

/**
 * Refuses a text whose syntax tree would need too much memory, and adds its stray characters to
 * `strays`.
 *
 * Text from a web page often has no-break spaces. YAML reads `port:`, such a space and `80` as one
 * word, and the resulting error would make no sense to someone who cannot see the character.
 * Comments, quoted values and `|` blocks may contain any character.
 */
function checkTokens(text: string, strays: Mistake[]): Mistake | null {
  let [count, line, brackets, documents] = [0, 1, 0, 0];
  let isInBlock = false;
  let previous = '';
  for (const token of new Lexer().lex(text)) {
    if (++count > limits.tokens) return exceeded(null, `${limits.tokens} YAML tokens`);
    if ((token === '---' || token === '...') && ++documents > limits.documents)
      return exceeded(line, `${limits.documents} documents`);
    if (token === '[' || token === '{') brackets++;
    if (token === ']' || token === '}') brackets--;
    if (brackets > limits.depth) return exceeded(line, nestingLimit);
    // The lexer announces an unquoted word and a block's content with the same marker.
    if (previous === CST.SCALAR) {
      const index = isInBlock ? -1 : token.search(strayCharacter);
      if (index !== -1 && strays.length < MAX_MISTAKES)
        strays.push(strayMistake(token, index, line));
      isInBlock = false;
    } else if (CST.tokenType(token) === 'block-scalar-header') isInBlock = true;
    line += token.split('\n').length - 1;
    previous = token;
  }
  return null;
}

/** Replaces each value that has a stray character. Returns the mistake if a key has one. */
function markStrayValues(
  documents: readonly Document[],
  text: string,
  lineAt: LineAt,
): Mistake | null {
  let inKey: Mistake | null = null;
  for (const document of documents) {
    visit(document, {
      Scalar: (place, node) => {
        const [start = 0, end = 0] = node.range ?? [];
        const word = node.type === 'PLAIN' ? text.slice(start, end) : '';
        const index = word.search(strayCharacter);
        if (index === -1) return;
        const mistake = strayMistake(word, index, lineAt(start));
        if (place === 'key') inKey ??= mistake;
        else node.value = new StrayValue(mistake);
      },
    });
  }
  return inKey;
}

function strayMistake(word: string, index: number, firstLine: number): Mistake {
  const code = word.charCodeAt(index).toString(16).toUpperCase().padStart(4, '0');
  const name = code === '00A0' ? 'a no-break space' : 'an invisible character';
  const text =
    code === '0000'
      ? 'it contains a zero byte: save it as UTF-8, or as UTF-16 with a byte order mark'
      : `it contains ${name} (U+${code}): retype the line, or quote a value that needs it`;
  const line = firstLine + word.slice(0, index).split('\n').length - 1;
  return { line, text, isStrayCharacter: true };
}

function syntaxMistake({ pos, code, message }: YAMLError, lineAt: LineAt): Mistake {
  const line = lineAt(pos[0]);
  if (code === 'RESOURCE_EXHAUSTION') return exceeded(line, nestingLimit);
  if (code === 'TAB_AS_INDENT')
    return { line, text: 'it is indented by a tab, but YAML requires spaces' };
  const [first = ''] = message.split('\n');
  return { line, text: first.charAt(0).toLowerCase() + first.slice(1).replace(/[:.]$/, '') };
}

/**
 * Replaces each alias by its anchor's node, and counts the resulting values. The library's own
 * limit on aliases would refuse a spec in which many frontends merge one template. Without any
 * limit, nested merges (`<<`) take exponential time.
 */
function expandAliases(documents: readonly Document[], lineAt: LineAt): Mistake | null {
  let mistake: Mistake | null = null;
  let line: number | null = null;
  let values = 0;
  for (const document of documents) {
    const anchors = new Map<string, Node>();
    const defined = new Set<Node>();
    visit(document, {
      Alias: (_, alias, ancestors) => {
        line = lineAt(offsetOf(alias));
        const target = anchors.get(alias.source);
        if (target !== undefined && !ancestors.includes(target)) return target;
        mistake = {
          line,
          text: `the alias *${alias.source} has no anchor (&) that ends before it`,
        };
        return visit.BREAK;
      },
      Value: (_, node, ancestors) => {
        // A node is visited again for each of its aliases, which must not redefine its anchor.
        if (node.anchor && !defined.has(node)) {
          anchors.set(node.anchor, node);
          defined.add(node);
        }
        const length = isScalar(node) && typeof node.value === 'string' ? node.value.length : 0;
        values += 1 + Math.floor(length / CHARS_PER_VALUE);
        if (values > limits.values)
          mistake = exceeded(line, `${limits.values} values, counting what aliases (*) stand for`);
        if (ancestors.filter(isNode).length > limits.depth)
          mistake = exceeded(lineAt(offsetOf(node)), nestingLimit);
        return mistake === null ? undefined : visit.BREAK;
      },
    });
    if (mistake !== null) break;
  }
  return mistake;
}

/** Finds the keys that the library would drop, or for which it would throw without a line. */
function checkKeys(document: Document, lineAt: LineAt): Mistake[] {
  const found = new Map<Pair, string>();
  visit(document, {
    Map: (_, { items }) => {
      const names = new Set<string>();
      for (const pair of items) {
        if (isMerge(pair)) {
          if (!mergedBy(pair).every(isMap))
            found.set(pair, '<< needs a mapping or a list of mappings');
        } else if (!isScalar(pair.key)) found.set(pair, 'a key cannot be a mapping or a list');
        else if (names.has(nameOf(pair))) found.set(pair, 'map keys must be unique');
        names.add(nameOf(pair));
      }
    },
  });
  return [...found].map(([{ key }, text]) => ({ line: lineAt(offsetOf(key)), text }));
}

/**
 * Turns YAML 1.1's booleans and octal numbers into their values, as kubectl does. The library's
 * YAML 1.1 schema is not used, because it would also read `64512:10` as a number.
 */
function readAsKubectl(node: Scalar): void {
  if (node.type !== 'PLAIN' || node.tag !== undefined) return;
  const { source = '' } = node;
  if (/^(?:y|Y|yes|Yes|YES|on|On|ON)$/.test(source)) node.value = true;
  if (/^(?:n|N|no|No|NO|off|Off|OFF)$/.test(source)) node.value = false;
  if (/^0[0-7]+$/.test(source)) node.value = Number.parseInt(source, 8);
}

function findLine(root: unknown, path: readonly (string | number)[], lineAt: LineAt): number {
  let [node, offset] = [root, offsetOf(root)];
  for (const key of path) {
    if (isScalar(node) && node.type === 'BLOCK_LITERAL' && typeof key === 'number')
      return lineAt(offset) + key;
    const entry = isSeq(node) ? node.items[Number(key)] : pairOf(node, `${key}`);
    if (entry === undefined) break;
    node = isPair(entry) ? entry.value : entry;
    offset = offsetOf(isPair(entry) ? entry.key : entry);
  }
  return lineAt(offset);
}

function exceeded(line: number | null, limit: string): Mistake {
  return { line, text: `it exceeds the limit of ${limit}`, isLimit: true };
}

function failure(...mistakes: readonly Mistake[]): Failure {
  return { ok: false, mistakes };
}

function offsetOf(node: unknown): number {
  return (isNode(node) ? node.range?.[0] : undefined) ?? 0;
}

/** The library represents the key `<<` by a symbol. */
function isMerge({ key }: Pair): boolean {
  return isScalar(key) && typeof key.value === 'symbol';
}

function mergedBy({ value }: Pair): readonly unknown[] {
  return isSeq(value) ? value.items : [value];
}

function nameOf({ key }: Pair): string {
  return isScalar(key) ? String(key.value ?? '') : '';
}

/** Finds a key in a mapping, or else in the mappings that it merges. */
function pairOf(node: unknown, name: string): Pair | undefined {
  if (!isMap(node)) return undefined;
  const own = node.items.find((pair) => nameOf(pair) === name);
  const merged = own === undefined ? node.items.filter(isMerge).flatMap(mergedBy) : [];
  return own ?? merged.map((source) => pairOf(source, name)).find(isPair);
}
