/** The syntax of nginx.conf: directives that end with `;` or a block, with includes expanded. */
import type { Include, IncludedFile, Statement } from './keepalived-syntax.ts';
import { linesOf, type Place, refused } from './source.ts';

const MAX_DEPTH = 32;
const MAX_FILES = 1_024;
const MAX_TOKENS = 500_000;

interface Token extends Place {
  readonly text: string;
  readonly isPunctuation: boolean;
}

export function readDirectives(text: string, file: string, include: Include): Statement[] {
  let files = 0;
  let count = 0;

  function readFile(source: IncludedFile, depth: number): Statement[] {
    if (++files > MAX_FILES) {
      throw refused({ file, line: 1 }, `it includes more than ${MAX_FILES} files`);
    }
    return readBlock(tokensOf(source), null, depth);
  }

  function readIncluded({ words, ...place }: Statement, depth: number): Statement[] {
    const pattern = words[1] ?? '';
    // nginx resolves a relative path from the directory of the main file, even if the `include` is
    // in an included file.
    const found = include(pattern, file);
    if (found.length === 0 && !/[*?[]|mime\.types$|_params$/.test(pattern)) {
      throw refused(place, 'the included file does not exist');
    }
    return found.flatMap((each) => readFile(each, depth + 1));
  }

  function readBlock(tokens: Iterator<Token>, owner: Place | null, depth: number): Statement[] {
    const statements: Statement[][] = [];
    let words: Token[] = [];
    for (let next = tokens.next(); next.done !== true; next = tokens.next()) {
      const token = next.value;
      if (++count > MAX_TOKENS) throw refused(token, `it has more than ${MAX_TOKENS} words`);
      if (depth > MAX_DEPTH) throw refused(token, `it is nested more than ${MAX_DEPTH} deep`);
      if (!token.isPunctuation) {
        words.push(token);
        continue;
      }
      const [first] = words;
      if (token.text === '}' && first === undefined && owner !== null) return statements.flat();
      if (token.text === '}' || first === undefined) {
        throw refused(token, `unexpected ${token.text}`);
      }
      const head = { file: first.file, line: first.line, words: words.map((each) => each.text) };
      words = [];
      const isScript = token.text === '{' && first.text.endsWith('_lua_block');
      if (isScript) skipBlock(tokens);
      const block = token.text === '{' && !isScript ? readBlock(tokens, first, depth + 1) : [];
      const statement = { ...head, block };
      statements.push(first.text === 'include' ? readIncluded(statement, depth) : [statement]);
    }
    const open = words[0] ?? owner;
    if (open !== null) throw refused(open, 'a ; or } is missing');
    return statements.flat();
  }

  return readFile({ file, text }, 0);
}

function skipBlock(tokens: Iterator<Token>): void {
  let open = 1;
  for (let next = tokens.next(); next.done !== true; next = tokens.next()) {
    if (!next.value.isPunctuation) continue;
    if (next.value.text === '{') open++;
    if (next.value.text === '}' && --open === 0) return;
  }
}

function* tokensOf({ file, text }: IncludedFile): Generator<Token> {
  const source = linesOf(text, file).join('\n');
  const pattern =
    /\s+|#[^\n]*|([;{}])|"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|(?!["'])((?:\$\{|\\.|[^\s;{])+)/sy;
  let line = 1;
  while (pattern.lastIndex < source.length) {
    const match = pattern.exec(source);
    if (match === null) throw refused({ file, line }, 'a quote is not closed');
    const [whole, punctuation, double, single, bare] = match;
    const word = punctuation ?? double ?? single ?? bare;
    if (word !== undefined) yield { file, line, text: word, isPunctuation: !!punctuation };
    line += whole.split('\n').length - 1;
  }
}
