/** Schemas of strings, whose messages say what was expected and quote the given value. */

import * as z from 'zod';
import { show } from './schema-issues.ts';

export function parsed<T>(expected: string, parse: (text: string) => T | null) {
  return z.string().transform((text, context) => {
    const value = parse(text);
    if (value !== null) return value;
    context.addIssue({ code: 'custom', message: `must be ${expected} (is ${show(text)})` });
    return z.NEVER;
  });
}

export function matching(pattern: RegExp, rule: string): z.ZodString {
  return z.string().regex(pattern, { error: (issue) => `must ${rule} (is ${show(issue.input)})` });
}

/** A string that is valid if `problemOf` returns null for it. */
export function checkedBy(problemOf: (text: string) => string | null): z.ZodString {
  return z.string().superRefine((text, context) => {
    const problem = problemOf(text);
    if (problem !== null)
      context.addIssue({ code: 'custom', message: `${problem} (is ${show(text)})` });
  });
}
