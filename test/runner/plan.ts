/** Turns suites into the steps of a run. */
import { globSync } from 'node:fs';
import { join } from 'node:path';
import { defined } from '../../src/base/assert.ts';
import { runsAlone, type Suite } from '../suites.ts';

/** Measured seconds, by step name. */
export type Durations = Readonly<Record<string, number>>;

export interface FileStep {
  readonly name: string;
  readonly path: string;
  /** Words from the titles of the tests to run. Empty: all. */
  readonly only: readonly string[];
}

export interface Plan {
  /** Setup and builds, which every run repeats. */
  readonly preparation: readonly string[];
  readonly gates: readonly string[];
  readonly background: readonly string[];
  /** The slowest first, so that none of them runs alone at the end. */
  readonly concurrent: readonly FileStep[];
  /** By name, which puts the Kubernetes files first. */
  readonly exclusive: readonly FileStep[];
  readonly last: readonly string[];
}

/** Lab files that always run at once. They mostly wait. */
export const FILES_AT_ONCE = 2;
const UNMEASURED_SECONDS = 60;
const suffix = '.test.ts';

/** The names of the matching test files. A glob without a match is a mistake in the list. */
export function expand(globs: readonly string[]): readonly string[] {
  return globs.flatMap((glob) => {
    const paths = globSync(`${glob}${suffix}`, { cwd: join(import.meta.dirname, '..') });
    if (paths.length === 0) throw new Error(`no file matches ${pathOf(glob)}`);
    return paths.sort().map((path) => path.slice(0, -suffix.length));
  });
}

export function pathOf(file: string): string {
  return `test/${file}${suffix}`;
}

export function planOf(suites: readonly Suite[], durations: Durations): Plan {
  const union = (key: Exclude<keyof Suite, 'only'>): readonly string[] => [
    ...new Set(suites.flatMap((suite) => suite[key] ?? [])),
  ];
  const stepOf = (file: string): FileStep => {
    const only = suites.flatMap((suite) => suite.only?.[file] ?? []);
    return { name: only.length === 0 ? file : `${file} (part)`, path: pathOf(file), only };
  };
  const seconds = ({ name }: FileStep): number => durations[name] ?? UNMEASURED_SECONDS;
  const files = expand(union('files'));
  return {
    preparation: [['packaging/setup.sh', ...union('setup')].join(' '), ...union('builds')],
    gates: union('gates'),
    background: union('background'),
    concurrent: files
      .filter((file) => !runsAlone(file))
      .map(stepOf)
      .sort((a, b) => seconds(b) - seconds(a)),
    exclusive: files
      .filter((file) => runsAlone(file))
      .sort()
      .map(stepOf),
    last: union('last'),
  };
}

/**
 * The part of a plan that one of several machines runs. Each step, the slowest first, goes to the
 * machine with the least work so far. All machines repeat the preparation.
 *
 * @param index from 1 to `count`
 */
export function shardOf(plan: Plan, durations: Durations, index: number, count: number): Plan {
  const costs = (names: readonly string[], atOnce: number): (readonly [string, number])[] =>
    names.map((name) => [name, (durations[name] ?? UNMEASURED_SECONDS) / atOnce]);
  const shared = [...plan.background, ...plan.concurrent.map(({ name }) => name)];
  const steps = [...costs(serialSteps(plan), 1), ...costs(shared, FILES_AT_ONCE)];
  const loads = Array.from({ length: count }, () => 0);
  const own = new Set<string>();
  for (const [name, seconds] of steps.sort(([, a], [, b]) => b - a)) {
    const least = Math.min(...loads);
    const at = loads.indexOf(least);
    loads[at] = least + seconds;
    if (at === index - 1) own.add(name);
  }
  return {
    preparation: plan.preparation,
    gates: plan.gates.filter((line) => own.has(line)),
    background: plan.background.filter((line) => own.has(line)),
    concurrent: plan.concurrent.filter(({ name }) => own.has(name)),
    exclusive: plan.exclusive.filter(({ name }) => own.has(name)),
    last: plan.last.filter((line) => own.has(line)),
  };
}

function serialSteps({ gates, exclusive, last }: Plan): readonly string[] {
  return [...gates, ...exclusive.map(({ name }) => name), ...last];
}

/** The expected duration after setup. Background steps use only CPU time that is left over. */
export function estimatedSeconds(plan: Plan, durations: Durations): number {
  const sum = (names: readonly string[]): number =>
    names.reduce((total, name) => total + defined(durations[name], `duration of ${name}`), 0);
  return sum(serialSteps(plan)) + sum(plan.concurrent.map(({ name }) => name)) / FILES_AT_ONCE;
}
