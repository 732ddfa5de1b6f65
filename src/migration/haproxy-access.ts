/** Translates HAProxy's `tcp-request` rules if they amount to a source allow-list. */
import { type Findings, isSource } from './balancer.ts';
import { type Line, startingWith } from './haproxy-syntax.ts';

/**
 * The source addresses that the rules accept.
 * @param proxies the lines of the frontend, and of its backend if that is another section
 * @returns null if all clients are accepted. Also null if the rules cannot be translated, which is
 *   then recorded in `findings`.
 */
export function allowedSources(
  proxies: readonly (readonly Line[])[],
  findings: Findings,
): readonly string[] | null {
  let allowed: readonly string[] | null = null;
  for (const lines of proxies) {
    // The second word of a rule is its stage, such as `connection` or `content`. `accept` skips
    // only the remaining rules of its own stage, so each stage is translated by itself.
    const stages = Map.groupBy(startingWith(lines, 'tcp-request'), ({ words }) => words[1]);
    stages.delete('inspect-delay');
    for (const rules of stages.values()) {
      if (rules.every(({ words }) => words[2] === 'accept')) continue;
      const sources = allowListOf(rules, lines);
      if (sources !== null && sources.length > 0 && allowed === null) allowed = sources;
      else {
        for (const rule of rules) findings.reject(rule, 'the rules are not one source allow-list');
      }
    }
  }
  return allowed;
}

/**
 * The allowed sources, or null unless the rules have this form: any number of `accept if SOURCES`,
 * and then one rule that rejects everyone, or everyone but some sources.
 */
function allowListOf(rules: readonly Line[], lines: readonly Line[]): readonly string[] | null {
  return union(
    rules.map(({ words: [, , action, mode, ...condition] }, index) => {
      if (index < rules.length - 1) {
        return action === 'accept' && mode === 'if' ? anyOf(condition, lines) : null;
      }
      if (action !== 'reject' && action !== 'silent-drop') return null;
      if (mode === undefined) return [];
      if (mode === 'unless') return anyOf(condition, lines);
      // A rule `reject if !a !b` means the same as `reject unless a || b`, so it allows a and b.
      const [before, ...terms] = condition.join(' ').split('!');
      if (mode !== 'if' || before !== '') return null;
      return union(terms.map((term) => sourcesOf(term, lines)));
    }),
  );
}

function anyOf(condition: readonly string[], lines: readonly Line[]): readonly string[] | null {
  const terms = condition.join(' ').split(/ (?:\|\||or) /i);
  return union(terms.map((term) => sourcesOf(term, lines)));
}

/**
 * The source addresses that a condition matches, or null if it tests anything else.
 * @param term `{ src … }`, or the name of an ACL, whose lines are alternatives
 */
function sourcesOf(term: string, lines: readonly Line[]): readonly string[] | null {
  const words = term.trim().split(' ');
  const tests =
    words[0] === '{' && words.at(-1) === '}'
      ? [words.slice(1, -1)]
      : startingWith(lines, 'acl', term.trim()).map((line) => line.words.slice(2));
  if (tests.length === 0) return null;
  return union(
    tests.map(([sample, ...values]) =>
      sample === 'src' && values.every(isSource) ? values : null,
    ),
  );
}

function union(parts: readonly (readonly string[] | null)[]): readonly string[] | null {
  return parts.includes(null) ? null : [...new Set(parts.flatMap((part) => part ?? []))];
}
