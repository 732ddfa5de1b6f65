/** Flags that take label selectors in the syntax of `kubectl -l`. */

import { UsageError } from '../cli-common/usage.ts';
import { type LabelSelector, parseSelector } from '../cluster/spec/label-selector.ts';

export function selectorValues(flag: string, texts: readonly string[] = []): LabelSelector[] {
  return texts.map((text) => {
    const selector = parseSelector(text);
    if (selector !== null) return selector;
    throw new UsageError(`${flag} must be a label selector like 'zone=a,tier in (web,db),!test'`);
  });
}
