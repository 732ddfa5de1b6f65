/** The keywords that a parser knows, taken from its source so that no list needs maintaining. */
import { globSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

/** Single strings, lists of keywords in backticks, and the keys of objects. */
const literal = /'[\w ./-]+'|`[\w\s.*-]+`|^\s+\w+:/gm;

/** @param pattern a glob below src/ */
export function wordsIn(pattern: string): readonly string[] {
  const files = globSync(fileURLToPath(new URL(`../../src/${pattern}`, import.meta.url)));
  const literals = files.flatMap((file) => readFileSync(file, 'utf8').match(literal) ?? []);
  return [...new Set(literals.flatMap((text) => text.match(/[\w./-]+/g) ?? []))].sort();
}
