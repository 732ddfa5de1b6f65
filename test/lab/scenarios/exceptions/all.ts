/**
 * Where a rule does not hold, each with the documented limit that says so. Pure. An exception
 * covers only the clients, the VIP and the time that its limit names. A fault that the manual does
 * not admit belongs in no row.
 */
import type { History } from '../history.ts';
import type { Violation } from '../rules.ts';
import { bridges } from './bridges.ts';
import type { Exception } from './context.ts';
import { filters } from './filters.ts';
import { hangs } from './hangs.ts';
import { operations } from './operations.ts';
import { outages } from './outages.ts';
import { verdicts } from './verdicts.ts';

export const exceptions: readonly Exception[] = [
  ...verdicts,
  ...operations,
  ...hangs,
  ...outages,
  ...bridges,
  ...filters,
];

/** The exceptions that excuse the violation. */
export function excusesOf(violation: Violation, history: History): readonly Exception[] {
  return exceptions.filter(
    ({ rules, applies }) => rules.includes(violation.rule) && applies(violation, history),
  );
}

/** By the name of an exception, how many violations it has excused in one scenario. */
export type Excused = Record<string, number>;

/** Adds the violations to `excused`. One that has two excuses counts for both. */
export function countExcuses(
  excused: Excused,
  violations: readonly Violation[],
  history: History,
): void {
  for (const { name } of violations.flatMap((it) => excusesOf(it, history))) {
    excused[name] = (excused[name] ?? 0) + 1;
  }
}

/** A table of all exceptions for a run of scenarios, with the most widely used ones first. */
export function describeExcuses(scenarios: readonly Excused[]): string {
  const rows = exceptions.map(({ name }) => {
    const counts = scenarios.flatMap((excused) => excused[name] ?? []);
    return { name, used: counts.length, total: counts.reduce((sum, it) => sum + it, 0) };
  });
  const lines = rows
    .toSorted((a, b) => b.used - a.used)
    .map(
      ({ name, used, total }) =>
        `${String(used).padStart(9)}  ${String(total).padStart(10)}  ${name}`,
    );
  return ['SCENARIOS  VIOLATIONS  EXCEPTION', ...lines].join('\n');
}
