/** Kubernetes label selectors: matching, and the text form that `kubectl -l` takes. */

export const labelOperators = ['In', 'NotIn', 'Exists', 'DoesNotExist'] as const;

export type Labels = Readonly<Record<string, string>>;

export interface LabelRequirement {
  readonly key: string;
  readonly operator: (typeof labelOperators)[number];
  /** Absent for `Exists` and `DoesNotExist`. */
  readonly values?: readonly string[];
}

/**
 * A selector matches if all of its parts match, so a selector without parts matches everything. A
 * part that would be empty is left out.
 */
export interface LabelSelector {
  readonly matchLabels?: Labels;
  readonly matchExpressions?: readonly LabelRequirement[];
}

export interface SelectorDraft {
  readonly matchLabels?: Labels | undefined;
  readonly matchExpressions?:
    | readonly (Omit<LabelRequirement, 'values'> & { values?: readonly string[] | undefined })[]
    | undefined;
}

/** The selector that `draft` describes, without its empty parts. */
export function selectorOf(draft: SelectorDraft): LabelSelector {
  const { matchLabels = {}, matchExpressions = [] } = draft;
  return {
    ...(Object.keys(matchLabels).length > 0 && { matchLabels }),
    ...(matchExpressions.length > 0 && {
      matchExpressions: matchExpressions.map(({ key, operator, values = [] }) => ({
        key,
        operator,
        ...(values.length > 0 && { values }),
      })),
    }),
  };
}

/** A selector that matches only the labels that both `first` and `second` match. */
export function bothSelectors(first: LabelSelector, second: LabelSelector): LabelSelector {
  const labels = { ...second.matchLabels, ...first.matchLabels };
  const overridden = Object.entries(second.matchLabels ?? {})
    .filter(([key, value]) => labels[key] !== value)
    .map(([key, value]): LabelRequirement => ({ key, operator: 'In', values: [value] }));
  return selectorOf({
    matchLabels: labels,
    matchExpressions: [
      first.matchExpressions ?? [],
      second.matchExpressions ?? [],
      overridden,
    ].flat(),
  });
}

/** A list of selectors matches if one of them does. */
export function matchesAny(selectors: readonly LabelSelector[], labels: Labels): boolean {
  const label = (key: string): string | undefined =>
    Object.hasOwn(labels, key) ? labels[key] : undefined;
  return selectors.some(
    ({ matchLabels = {}, matchExpressions = [] }) =>
      Object.entries(matchLabels).every(([key, value]) => label(key) === value) &&
      matchExpressions.every((requirement) => satisfies(requirement, label(requirement.key))),
  );
}

function satisfies({ operator, values }: LabelRequirement, value: string | undefined): boolean {
  const isFound = value !== undefined && (values?.includes(value) ?? true);
  return isFound === (operator === 'In' || operator === 'Exists');
}

export function formatSelectors(selectors: readonly LabelSelector[]): string {
  return selectors.map(formatSelector).join(' or ');
}

export function formatSelector({ matchLabels = {}, matchExpressions = [] }: LabelSelector): string {
  const parts = [
    ...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`),
    ...matchExpressions.map(({ key, operator, values }) => {
      if (values === undefined) return operator === 'Exists' ? key : `!${key}`;
      return `${key} ${operator.toLowerCase()} (${values.join()})`;
    }),
  ];
  return parts.join() || 'any';
}

/** Parses `a=b,c!=d,e in (f,g),h,!i`; null if malformed. The spec's schema checks the names. */
export function parseSelector(text: string): LabelSelector | null {
  const matchLabels = new Map<string, string>();
  const matchExpressions: LabelRequirement[] = [];
  for (const part of text.split(/,(?![^(]*\))/).map((each) => each.trim())) {
    const [, not, name] = /^(!?)([\w./-]+)$/.exec(part) ?? [];
    const [, key, sign, value = ''] = /^([\w./-]+) *(!=|==?) *([\w.-]*)$/.exec(part) ?? [];
    const [, setKey, word, list = ''] = /^([\w./-]+) +(in|notin) *\(([^()]+)\)$/.exec(part) ?? [];
    if (name !== undefined) {
      matchExpressions.push({ key: name, operator: not ? 'DoesNotExist' : 'Exists' });
    } else if (setKey !== undefined) {
      const values = list.split(',').map((each) => each.trim());
      matchExpressions.push({ key: setKey, operator: word === 'in' ? 'In' : 'NotIn', values });
    } else if (key === undefined) return null;
    else if (sign !== '!=' && !matchLabels.has(key)) matchLabels.set(key, value);
    else matchExpressions.push({ key, operator: sign === '!=' ? 'NotIn' : 'In', values: [value] });
  }
  return selectorOf({ matchLabels: Object.fromEntries(matchLabels), matchExpressions });
}
