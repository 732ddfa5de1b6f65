/** Navigates Kubernetes manifests, keeping the file and line of each value. */
import {
  type LabelSelector,
  type Labels,
  labelOperators,
  matchesAny,
  selectorOf,
} from '../../cluster/spec/label-selector.ts';
import { type Dialect, parseYamlStream, StrayValue, type YamlDocument } from '../../config/yaml.ts';
import { blocker, keywords, type Place, type Remark, refused } from '../source.ts';

export const unsupported = 'Holdfast has no equivalent';

/**
 * A value in a manifest, with its file, line and path. The value may contain other Fields, which
 * then keep their own key and line. Reading a value that has a stray character throws.
 */
export class Field implements Place {
  readonly #value: unknown;
  readonly file: string;
  readonly #lineOf: YamlDocument['lineOf'];
  readonly path: readonly (string | number)[];

  constructor(
    value: unknown,
    file: string,
    lineOf: YamlDocument['lineOf'] = () => 1,
    path: readonly (string | number)[] = [],
  ) {
    this.#value = value;
    this.file = file;
    this.#lineOf = lineOf;
    this.path = path;
  }

  get value(): unknown {
    return this.#readable(this.#value);
  }

  get line(): number {
    return this.#lineOf(this.path) ?? 1;
  }

  get place(): Place {
    return { file: this.file, line: this.line };
  }

  get key(): string {
    return this.path.findLast((key) => typeof key === 'string') ?? '';
  }

  /** The value as text. Empty unless the value is a scalar. */
  get text(): string {
    return typeof this.value === 'object' ? '' : String(this.value ?? '');
  }

  /** Whether the value is neither missing, empty, false nor zero. */
  get isSet(): boolean {
    const { value } = this;
    return typeof value === 'object' ? Object.keys(value ?? {}).length > 0 : Boolean(value);
  }

  get items(): readonly Field[] {
    if (Array.isArray(this.value)) return this.value.map((_, index) => this.at(index));
    if (this.isSet) throw refused(this, `${this.key} must be a list`);
    return [];
  }

  get texts(): readonly string[] {
    return this.items.map(({ text }) => text);
  }

  get entries(): readonly Field[] {
    return typeof this.value === 'object'
      ? Object.keys(this.value ?? {}).map((key) => this.at(key))
      : [];
  }

  at(...keys: readonly (string | number)[]): Field {
    let { value } = this;
    for (const [index, key] of keys.entries()) {
      this.#readable(value);
      value =
        typeof value === 'object' && value !== null && Object.hasOwn(value, key)
          ? Reflect.get(value, key)
          : undefined;
      if (value instanceof Field) return value.at(...keys.slice(index + 1));
    }
    return new Field(value, this.file, this.#lineOf, [...this.path, ...keys]);
  }

  /** The YAML document that this string contains. */
  embedded(dialect: Dialect): Field {
    const outerLine = (line: number | null): number => this.at(line ?? 1).line;
    const parsed = parseYamlStream(this.text, dialect);
    if (!parsed.ok) {
      const [mistake] = parsed.mistakes;
      const place = { file: this.file, line: outerLine(mistake?.line ?? null) };
      throw refused(place, `${this.key} is not valid YAML: ${mistake?.text}`);
    }
    const [first] = parsed.documents;
    return new Field(first?.value, this.file, (path) => outerLine(first?.lineOf(path) ?? null));
  }

  /** A finding for each entry that is set and not among the `known` ones. */
  others(known: readonly string[]): Remark[] {
    return Object.keys(typeof this.value === 'object' ? (this.value ?? {}) : {})
      .filter((key) => !known.includes(key))
      .map((key) => this.at(key))
      .filter(({ isSet }) => isSet)
      .map((entry) => blocker(entry, entry.key, unsupported));
  }

  #readable(value: unknown): unknown {
    if (!(value instanceof StrayValue)) return value;
    const { line, text } = value.mistake;
    throw refused(
      { file: this.file, line: line ?? 1 },
      text,
      'nothing was changed; correct the file',
    );
  }
}

/** What a field, an environment variable and a flag have in common. */
export type Setting = Place & Pick<Field, 'key' | 'text'>;

export function integerOf(setting: Setting, max: number, fallback?: number): number {
  const { key, text } = setting;
  if (text === '' && fallback !== undefined) return fallback;
  if (/^\d{1,10}$/.test(text) && Number(text) <= max) return Number(text);
  throw refused(setting, `${key} must be a whole number up to ${max}`);
}

export function booleanOf(field: Field, fallback: boolean): boolean {
  const value = field.value ?? fallback;
  if (typeof value === 'boolean') return value;
  throw refused(field, `${field.key} must be true or false, without quotes`);
}

/** The text of a setting, unless it is a placeholder like `${NAME}`, `{{ name }}` or `<name>`. */
export function renderedText(setting: Setting): string {
  if (!/\$[{(A-Za-z_]|\{\{|^<.*>$/.test(setting.text)) return setting.text;
  throw refused(
    setting,
    `${setting.key} contains a placeholder`,
    'nothing was changed; render the template, or write the value into a copy of the file',
  );
}

/** Unpacks the lists that `kubectl get -o yaml` prints. */
export function objectsOf(documents: readonly Field[]): readonly Field[] {
  return documents.flatMap((each) =>
    kindOf(each).endsWith('List') ? objectsOf(each.at('items').items) : [each],
  );
}

export function kindOf(object: Field): string {
  return object.at('kind').text;
}

export function objectName(object: Field): string {
  return object.at('metadata', 'name').text;
}

export function namespaceOf(object: Field): string {
  return object.at('metadata', 'namespace').text;
}

/** The pod spec of a Pod, or of an object with a pod template. */
export function podSpecOf(object: Field): Field {
  const template = object.at('spec', 'template', 'spec');
  return template.isSet ? template : object.at('spec');
}

export function containersOf(object: Field): readonly Field[] {
  return podSpecOf(object).at('containers').items;
}

/**
 * The node labels that do not count as keeping pods off a member: those that every member is
 * expected to have, and the one with which `migrate run` suspends a DaemonSet.
 */
const isUsualLabel = keywords(`node-role.kubernetes.io/control-plane node-role.kubernetes.io/master
  kubernetes.io/os beta.kubernetes.io/os holdfast/suspended`);

/** The fields of a pod spec, or of Helm values, that keep the pods off some members. */
export function nodeLimitsOf(spec: Field): readonly Field[] {
  const selector = spec.at('nodeSelector');
  const affinity = spec.at('affinity', 'nodeAffinity');
  const rules = affinity
    .at('requiredDuringSchedulingIgnoredDuringExecution', 'nodeSelectorTerms')
    .items.flatMap((term) => [
      ...term.at('matchExpressions').items,
      ...term.at('matchFields').items,
    ]);
  const isUsual = (rule: Field): boolean =>
    isUsualLabel(rule.at('key').text) && ['In', 'Exists'].includes(rule.at('operator').text);
  return [
    ...(selector.entries.every(({ key }) => isUsualLabel(key)) ? [] : [selector]),
    ...(rules.every(isUsual) ? [] : [affinity]),
  ];
}

export function labelSelectorOf(selector: Field): LabelSelector {
  const [unknown] = selector.others(['matchLabels', 'matchExpressions']);
  if (unknown !== undefined) throw refused(unknown, `a label selector has no ${unknown.what}`);
  return selectorOf({
    matchLabels: labelsOf(selector.at('matchLabels')),
    matchExpressions: selector.at('matchExpressions').items.map((rule) => {
      const operator = labelOperators.find((each) => each === rule.at('operator').text);
      if (operator === undefined) throw refused(rule, 'the selector has an unknown operator');
      return { key: rule.at('key').text, operator, values: rule.at('values').texts };
    }),
  });
}

function labelsOf(field: Field): Labels {
  return Object.fromEntries(field.entries.map(({ key, text }) => [key, text]));
}

/** Whether a label selector matches an object. */
export function selects(selector: Field, object: Field): boolean {
  return matchesAny([labelSelectorOf(selector)], labelsOf(object.at('metadata', 'labels')));
}
