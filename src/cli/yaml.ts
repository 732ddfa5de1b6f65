/**
 * YAML in and out, in a file of its own so that only the commands that need it load the library.
 */
import {
  type Document,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  LineCounter,
  type Node,
  parseAllDocuments,
  stringify,
} from 'yaml';

/** Something that is wrong with a text; the line counts from 1, and is null where none is. */
export interface Mistake {
  readonly line: number | null;
  readonly text: string;
}

export type ParsedYaml =
  | {
      readonly ok: true;
      readonly value: unknown;
      /** The line of a value by its keys; where it is missing, that of what should have it. */
      readonly lineOf: (path: readonly (string | number)[]) => number | null;
    }
  | { readonly ok: false; readonly mistakes: readonly Mistake[] };

/** More values than a spec at every limit has, once its aliases are followed. */
const maxValues = 500_000;

export function parseYaml(text: string): ParsedYaml {
  const lines = new LineCounter();
  const all = parseAllDocuments(text, {
    merge: true,
    lineCounter: lines,
    prettyErrors: false,
    logLevel: 'error',
  });
  // Between `---` and the end, or the next one, there may be nothing.
  const documents = [...all].filter((each) => each.errors.length > 0 || !isEmpty(each.contents));
  const lineAt = (offset: number): number => lines.linePos(offset).line;
  const [document, second] = documents;
  if (document === undefined) return refused(null, 'it is empty');
  const mistakes = documents.flatMap(({ errors }) =>
    errors.map(({ code, message, pos }) => ({ line: lineAt(pos[0]), text: words(code, message) })),
  );
  if (mistakes.length > 0) return { ok: false, mistakes };
  if (second !== undefined) {
    return refused(
      lineAt(second.range[0]),
      'a second document begins here, but only one is allowed',
    );
  }
  // Aliases are values that are there once: only who follows them one by one sees them grow.
  const value: unknown = document.toJS({ maxAliasCount: -1 });
  if (!isWithin(value, maxValues)) {
    return refused(null, `its aliases (*) expand to more than ${maxValues} values`);
  }
  return { ok: true, value, lineOf: (path) => lineOf(document, path, lineAt) };
}

function isEmpty(contents: unknown): boolean {
  return contents === null || (isScalar(contents) && (contents.value ?? null) === null);
}

function refused(line: number | null, text: string): ParsedYaml {
  return { ok: false, mistakes: [{ line, text }] };
}

function words(code: string, message: string): string {
  if (code === 'TAB_AS_INDENT') return 'it is indented by a tab, but YAML requires spaces';
  const [first = ''] = message.split('\n');
  return first.charAt(0).toLowerCase() + first.slice(1).replace(/[:.]$/, '');
}

/** Whether there are at most `most` values; looks at no more than that. */
function isWithin(value: unknown, most: number): boolean {
  const open: unknown[] = [value];
  for (let seen = 0; open.length > 0; seen++) {
    const next = open.pop();
    if (seen >= most) return false;
    if (typeof next !== 'object' || next === null) continue;
    const inner = Object.values(next);
    if (inner.length + open.length > most) return false;
    for (const each of inner) open.push(each);
  }
  return true;
}

function lineOf(
  document: Document,
  path: readonly (string | number)[],
  lineAt: (offset: number) => number,
): number | null {
  let node = followed(document.contents, document);
  let offset = node?.range?.[0];
  for (const key of path) {
    const found = childOf(node, key, document);
    if (found === null) break;
    offset = found.offset ?? offset;
    node = followed(found.value, document);
  }
  return offset === undefined ? null : lineAt(offset);
}

interface Child {
  /** Where its key begins, or where it does itself. */
  readonly offset: number | undefined;
  readonly value: unknown;
}

function childOf(node: Node | null, key: string | number, document: Document): Child | null {
  if (isSeq(node)) {
    const item = node.items[Number(key)] as Node | undefined;
    return item === undefined ? null : { offset: item.range?.[0], value: item };
  }
  if (!isMap(node)) return null;
  const pair = node.items.find((each) => keyText(each.key) === String(key));
  if (pair !== undefined) return { offset: rangeOf(pair.key), value: pair.value };
  // What `<<` brings in stands elsewhere.
  const merged = node.items.filter((each) => keyText(each.key) === '<<');
  for (const { value } of merged) {
    const source = followed(value, document);
    for (const each of isSeq(source) ? source.items : [source]) {
      const found = childOf(followed(each, document), key, document);
      if (found !== null) return found;
    }
  }
  return null;
}

function keyText(key: unknown): string {
  return String(isScalar(key) ? key.value : key);
}

function rangeOf(node: unknown): number | undefined {
  return isScalar(node) ? node.range?.[0] : undefined;
}

function followed(node: unknown, document: Document): Node | null {
  const target = isAlias(node) ? node.resolve(document) : node;
  return isMap(target) || isSeq(target) || isScalar(target) ? target : null;
}

export function formatYaml(value: unknown): string {
  return stringify(value);
}
