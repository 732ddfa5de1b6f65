/**
 * Parses keepalived.conf into statements, some with a nested block. It handles comments, quotes,
 * definitions (`$NAME=value`) and includes, but does not interpret directives.
 */
import { blocker, keywords, linesOf, note, type Place, type Remark, refused } from './source.ts';

export interface Statement extends Place {
  /** Never empty. */
  readonly words: readonly string[];
  readonly block: readonly Statement[];
}

export interface IncludedFile {
  readonly file: string;
  readonly text: string;
}

/** The files that a pattern names, as seen from the file that includes them. */
export type Include = (pattern: string, from: string) => readonly IncludedFile[];

export interface Syntax {
  readonly statements: readonly Statement[];
  readonly remarks: readonly Remark[];
}

const MAX_DEPTH = 16;
const MAX_FILES = 256;
const MAX_STATEMENTS = 100_000;

interface Draft extends Place {
  readonly words: string[];
  readonly block: Draft[];
}

interface Reading {
  readonly include: Include;
  readonly definitions: Map<string, string>;
  readonly remarks: Remark[];
  /** The open blocks, from the top level to the innermost. */
  readonly open: Draft[];
  files: number;
  statements: number;
}

export function readStatements(text: string, file: string, include: Include): Syntax {
  const root: Draft = { file, line: 1, words: ['the file'], block: [] };
  const reading: Reading = {
    include,
    definitions: new Map(),
    remarks: [],
    open: [root],
    files: 0,
    statements: 0,
  };
  readFile(reading, { file, text }, 0);
  const left = reading.open.at(-1);
  if (left !== undefined && left !== root) {
    throw refused(left, `the block of ${left.words[0]} is not closed: a } is missing`);
  }
  return { statements: root.block, remarks: reading.remarks };
}

type Parent = Pick<Statement, 'block'>;

/** The statements of a block that start with one of `keys`. */
export function all({ block }: Parent, ...keys: readonly string[]): readonly Statement[] {
  return block.filter(({ words }) => keys.includes(words[0] ?? ''));
}

/** The last statement of a block that starts with one of `keys`. It overrides earlier ones. */
export function find(parent: Parent, ...keys: readonly string[]): Statement | undefined {
  return all(parent, ...keys).at(-1);
}

export function valueIn(parent: Parent, ...keys: readonly string[]): string | undefined {
  return find(parent, ...keys)?.words[1];
}

function readFile(reading: Reading, { file, text }: IncludedFile, depth: number): void {
  reading.files++;
  if (depth > MAX_DEPTH || reading.files > MAX_FILES) {
    const why =
      depth > MAX_DEPTH ? `more than ${MAX_DEPTH} deep` : `of more than ${MAX_FILES} files`;
    throw refused({ file, line: 1 }, `its includes are ${why}: one may include itself`);
  }
  for (const [index, line] of linesOf(text, file).entries()) {
    readLine(reading, line, { file, line: index + 1 }, depth);
  }
}

function readLine(reading: Reading, line: string, place: Place, depth: number): void {
  const definition = /^\s*\$([A-Za-z_]\w*)\s*=(.*)$/s.exec(line);
  if (definition !== null) {
    const [, name = '', value = ''] = definition;
    reading.definitions.set(name, wordsOf(value, place).join(' '));
    return;
  }
  const words = wordsOf(expanded(reading, line, place), place);
  const [first = ''] = words;
  if (first.startsWith('@')) {
    const why = 'this conditional line is skipped: resolve it in a copy of the file';
    reading.remarks.push(blocker(place, first, why));
    return;
  }
  if (first === 'include' || /^include[rmwba]+$/.test(first)) {
    const pattern = words[1];
    if (pattern === undefined) throw refused(place, 'include names no file');
    const files = reading.include(pattern, place.file);
    if (files.length === 0) {
      const report = pattern.includes('*') && !pattern.includes('$') ? note : blocker;
      reading.remarks.push(report(place, 'include', 'matches no file'));
    }
    for (const found of files) readFile(reading, found, depth + 1);
    return;
  }
  addWords(reading, words, place);
}

function addWords(reading: Reading, words: readonly string[], place: Place): void {
  const { open } = reading;
  let statement: Draft | null = null;
  for (const word of words) {
    const inner = open.at(-1) as Draft;
    if (word === OPENS) {
      // The brace may be on its own line.
      const owner = statement ?? inner.block.at(-1);
      if (owner === undefined) throw refused(place, 'a { has no keyword before it');
      open.push(owner);
      statement = null;
    } else if (word === CLOSES) {
      if (open.length === 1) throw refused(place, 'unmatched }');
      open.pop();
      statement = null;
    } else if (statement === null) {
      reading.statements++;
      if (reading.statements > MAX_STATEMENTS) throw refused(place, 'it has too many statements');
      statement = { ...place, words: [word], block: [] };
      inner.block.push(statement);
    } else statement.words.push(word);
  }
}

/**
 * The tokens for unquoted braces, which open and close a block. The NUL prefix tells them from a
 * quoted brace, which is an ordinary word.
 */
const OPENS = '\u0000{';
const CLOSES = '\u0000}';

/**
 * The directives whose value is a command. Only in these does an apostrophe act as a quote, and a
 * backslash as an escape.
 */
const takesCommand = keywords('script *_script notify* *_notify misc_path quorum_up quorum_down');

/** Splits a line; what follows `#` or `!` outside of quotes is a comment. */
function wordsOf(line: string, place: Place): string[] {
  const words: string[] = [];
  let word: string | null = null;
  let quote = '';
  let isCommand = false;
  const end = (): void => {
    const isKeyword = [undefined, OPENS, CLOSES].includes(words.at(-1));
    if (word !== null && isKeyword) isCommand = takesCommand(word);
    if (word !== null) words.push(word);
    word = null;
  };
  for (let at = 0; at < line.length; at++) {
    const letter = line.charAt(at);
    if (quote !== '') {
      if (letter === quote) quote = '';
      else if (isCommand && letter === '\\' && at + 1 < line.length)
        word = (word ?? '') + line.charAt(++at);
      else word = (word ?? '') + letter;
    } else if (letter === '"' || (isCommand && letter === "'")) {
      quote = letter;
      word ??= '';
    } else if (letter === '#' || letter === '!') break;
    else if (letter === '{' || letter === '}') {
      end();
      words.push(letter === '{' ? OPENS : CLOSES);
    } else if (/\s/.test(letter)) end();
    else word = (word ?? '') + letter;
  }
  if (quote !== '') throw refused(place, 'a quote is not closed');
  end();
  return words;
}

/** Expands definitions. `${NAME}` and `$NAME` are equivalent. */
function expanded({ definitions }: Reading, line: string, place: Place): string {
  if (definitions.size === 0 || !line.includes('$')) return line;
  const result = line.replace(/\$(?:\{(\w+)\}|([A-Za-z_]\w*))/g, (whole, braced, bare) => {
    return definitions.get(braced ?? bare) ?? whole;
  });
  if (result.length > 65_536) throw refused(place, 'its definitions make a line that is too long');
  return result;
}
