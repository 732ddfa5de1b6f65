/**
 * Describes Kubernetes objects with *expressions*, which are placeholders for the chart's values.
 * The objects have two uses: `render` fills in the values directly, and the chart generator writes
 * the objects as Helm's Go templates. Each expression is therefore defined twice, in TypeScript and
 * as Go template text. Pure.
 */

import { isRecord } from '../../base/json.ts';
import { splitRanges } from '../../cluster/spec/pools.ts';
import { version } from '../../config/version.ts';
import { type Values, valuesSchema } from './values.ts';

export interface Release {
  readonly namespace: string;
  readonly values: Values;
}

export class Expression {
  /** The expression as text for a Go template, in a form that can be an argument of a function. */
  readonly helm: string;
  readonly evaluate: (release: Release) => unknown;

  constructor(helm: string, evaluate: (release: Release) => unknown) {
    this.helm = helm;
    this.evaluate = evaluate;
  }
}

/** A document, list item or property that exists only if its condition holds. */
export class Conditional {
  readonly condition: Expression;
  readonly content: unknown;

  constructor(condition: Expression, content: unknown) {
    this.condition = condition;
    this.content = content;
  }
}

/**
 * An argument of an expression. An object or list that is passed as one is a constant, and cannot
 * contain expressions.
 */
type Operand = Expression | string | number | object;

/** The dotted paths of the settings. */
type Path<T> = {
  [Key in keyof T & string]: T[Key] extends string | number | boolean | readonly unknown[]
    ? Key
    : string extends keyof T[Key]
      ? Key
      : Key | `${Key}.${Path<T[Key]>}`;
}[keyof T & string];

export const namespace = new Expression('.Release.Namespace', (release) => release.namespace);
export const appVersion = new Expression('.Chart.AppVersion', () => version);

/**
 * Whether the cluster runs Cilium. Either sign can be missing: Cilium's API appears only when its
 * operator has started, and Argo CD tells Helm the cluster's APIs but lets it look up no object.
 * False wherever the chart is rendered without a cluster.
 */
export const runsCilium = new Expression(
  '(or (.Capabilities.APIVersions.Has "cilium.io/v2") ' +
    '(not (empty (lookup "v1" "ConfigMap" "kube-system" "cilium-config"))))',
  () => false,
);

/**
 * The expression for one of the chart's values. Its Go template has the value's default as a
 * fallback, although values.yaml has it too. The key can be missing for two reasons: Helm removes a
 * key that the user leaves blank, and `--reuse-values` omits the keys that the previous chart did
 * not have.
 */
export function value(path: Path<Values>): Expression {
  const select = (parent: unknown, key: string): unknown =>
    (parent as Record<string, unknown>)[key];
  const keys = path.split('.');
  const words = [...keys, keys.reduce(select, valuesSchema.parse({}))].map(helmOperand);
  return new Expression(`(dig ${words.join(' ')} $values)`, ({ values }) =>
    keys.reduce(select, values),
  );
}

export function when(condition: Expression, content: unknown): Conditional {
  return new Conditional(condition, content);
}

/** A tag for template literals that contain expressions. */
export function text(literals: TemplateStringsArray, ...operands: readonly Operand[]): Expression {
  return call('printf', [literals.join('%v'), ...operands], ([, ...parts]) =>
    String.raw({ raw: literals }, ...parts),
  );
}

/** The first operand that is not empty, or else the last. */
export function or(...operands: readonly Operand[]): Expression {
  return call('or', operands, (all) => all.find(isSet) ?? all.at(-1));
}

export function and(...operands: readonly Expression[]): Expression {
  return call('and', operands, (all) => all.every(isSet));
}

/** A mapping whose values may be expressions. */
export function dict(entries: Readonly<Record<string, Operand>>): Expression {
  const { helm } = call('dict', Object.entries(entries).flat(), () => null);
  return new Expression(helm, (release) => render(entries, release));
}

/** Merges mappings at every depth. `override` wins, and replaces lists whole. */
export function merged(base: Operand, override: Operand): Expression {
  const copy = call('deepCopy', [base], ([only]) => only);
  return call('mergeOverwrite', [copy, override], ([a, b]) => merge(a, b));
}

function merge(base: unknown, override: unknown): unknown {
  if (!isRecord(base) || !isRecord(override)) return override;
  const entries = Object.entries(override).map(([key, it]) => [key, merge(base[key], it)]);
  return { ...base, ...Object.fromEntries(entries) };
}

/** The address ranges in a list that a user has typed, without spaces. */
export function ranges(list: Expression): Expression {
  return new Expression(`(fromJsonArray (include "holdfast.ranges" ${list.helm}))`, (release) =>
    splitRanges(String(list.evaluate(release))).map((range) => range.replaceAll(/\s/g, '')),
  );
}

export function not(operand: Expression): Expression {
  return call('not', [operand], ([only]) => !isSet(only));
}

export function choose(condition: Expression, then: Operand, otherwise: Operand): Expression {
  return call('ternary', [otherwise, then, not(condition)], ([a, b, isA]) => (isA ? a : b));
}

/** The part of `KEY[=VALUE]` at this index; empty if there is none. */
export function labelPart(label: Expression, index: 0 | 1): Expression {
  const parts = text`${label}=`;
  return new Expression(
    `(index (splitList "=" ${parts.helm}) ${index})`,
    (release) => String(parts.evaluate(release)).split('=')[index],
  );
}

export function json(operand: Expression): Expression {
  // Go's JSON encoder sorts the keys, so `render` must sort them too to give the same text.
  const sorted = (_: string, it: unknown): unknown =>
    isRecord(it) ? Object.fromEntries(Object.entries(it).sort(([a], [b]) => (a < b ? -1 : 1))) : it;
  return call('toRawJson', [operand], ([only]) => JSON.stringify(only, sorted));
}

export function differs(operand: Expression, constant: string): Expression {
  return call('ne', [text`${operand}`, constant], ([a, b]) => a !== b);
}

function helmOperand(operand: unknown): string {
  if (operand instanceof Expression) return operand.helm;
  const literal = JSON.stringify(operand);
  if (!isObject(operand)) return literal;
  if (!isSet(operand)) return Array.isArray(operand) ? '(list)' : '(dict)';
  return `(${Array.isArray(operand) ? 'fromJsonArray' : 'fromJson'} \`${literal}\`)`;
}

function call(
  name: string,
  operands: readonly Operand[],
  evaluate: (operands: readonly unknown[]) => unknown,
): Expression {
  const words = operands.map(helmOperand);
  return new Expression(`(${name} ${words.join(' ')})`, (release) =>
    evaluate(operands.map((operand) => render(operand, release))),
  );
}

/** As in Go templates, an empty list or map counts as false. */
function isSet(operand: unknown): boolean {
  return isObject(operand) ? Object.keys(operand).length > 0 : Boolean(operand);
}

export function isObject(node: unknown): node is object {
  return typeof node === 'object' && node !== null;
}

/** Returns undefined for a conditional whose condition does not hold. */
export function render(node: unknown, release: Release): unknown {
  if (node instanceof Expression) return node.evaluate(release);
  if (node instanceof Conditional) {
    return isSet(node.condition.evaluate(release)) ? render(node.content, release) : undefined;
  }
  if (!isObject(node)) return node;
  const entries = Object.entries(node)
    .map(([key, child]) => [key, render(child, release)] as const)
    .filter(([, child]) => child !== undefined);
  return Array.isArray(node) ? entries.map(([, child]) => child) : Object.fromEntries(entries);
}
