/** Formats schema errors for the author of a spec document. */
import type { z } from 'zod';

type Issue = z.core.$ZodIssue;

/** One line per problem, prefixed with the path of the offending key. */
export function explain(issues: readonly Issue[], prefix: readonly PropertyKey[]): string[] {
  // If a string is given in place of a list, zod also checks its length against the list's bounds.
  // That error would mislead, so a value of the wrong type gets only the type error.
  const isMistyped = ({ code }: Issue): boolean => code === 'invalid_type';
  const mistyped = new Set(issues.filter(isMistyped).map(({ path }) => pathText(path)));
  return issues
    .filter((issue) => isMistyped(issue) || !mistyped.has(pathText(issue.path)))
    .flatMap((issue) => explainOne(issue, prefix));
}

function explainOne(issue: Issue, prefix: readonly PropertyKey[]): string[] {
  const path = [...prefix, ...issue.path];
  const here = pathText(path);
  const at = here === '' ? 'document' : here;
  switch (issue.code) {
    case 'unrecognized_keys':
      return issue.keys.map((key) => `${pathText([...path, key])}: unknown key`);
    case 'invalid_type':
      if (issue.input === undefined) return [`${at}: is missing`];
      return [`${at}: must be ${kindText(issue.expected)} (is ${show(issue.input)})`];
    case 'invalid_value':
      if (issue.input === undefined) return [`${at}: is missing`];
      return [`${at}: must be ${alternatives(issue.values)} (is ${show(issue.input)})`];
    case 'invalid_union':
      return explainTiming(issue, path);
    case 'too_big':
    case 'too_small':
      return [`${at}: must be ${boundText(path, issue)}`];
    default:
      return [`${at}: ${issue.message}`];
  }
}

/**
 * Explains an error in `timing`, the schema's only union: a profile's name, or an object of values.
 */
function explainTiming(issue: Extract<Issue, { code: 'invalid_union' }>, path: PropertyKey[]) {
  const wantsObject = typeof issue.input === 'object' && issue.input !== null;
  const branch = issue.errors[wantsObject ? 1 : 0] ?? [];
  return explain(branch, path);
}

function boundText(
  path: readonly PropertyKey[],
  issue: Extract<Issue, { code: 'too_big' | 'too_small' }>,
): string {
  if (issue.origin === 'array') {
    const bound =
      issue.code === 'too_big' ? `at most ${issue.maximum}` : `at least ${issue.minimum}`;
    return `${bound} items`;
  }
  const range = ranges[String(path.at(-1))];
  return `${range ?? issue.message} (is ${show(issue.input)})`;
}

const ranges: Readonly<Record<string, string>> = {
  port: '1 to 65535',
  weight: '1 to 256',
  rise: '1 to 100',
  fall: '1 to 100',
  expectStatus: '100 to 599',
  revision: '0 or more',
};

function kindText(expected: string): string {
  if (expected === 'int' || expected === 'number') return 'a whole number';
  if (expected === 'array') return 'a list';
  return expected === 'object' || expected === 'record' ? 'an object' : `a ${expected}`;
}

function alternatives(values: readonly unknown[]): string {
  if (values.length === 1) return String(values[0]);
  return `one of ${values.join(', ')}`;
}

function pathText(path: readonly PropertyKey[]): string {
  return path.reduce<string>((text, key) => {
    if (typeof key === 'number') return `${text}[${key}]`;
    return text === '' ? String(key) : `${text}.${String(key)}`;
  }, '');
}

/** Formats a value for a message, on one short line. */
export function show(value: unknown): string {
  const text = typeof value === 'string' ? value : (JSON.stringify(value) ?? String(value));
  return text.length > 60 ? `${text.slice(0, 57)}…` : text;
}
