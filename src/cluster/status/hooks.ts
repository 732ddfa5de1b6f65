/** A hook fails on one host, but the clients of the whole cluster are affected. */
import type { StatusDocument } from './document.ts';

export function withHookFailuresOf(
  here: StatusDocument,
  others: ReadonlyMap<string, StatusDocument | null>,
): StatusDocument {
  const failures = [...others.values()].flatMap((other) => other?.hooks?.failures ?? []);
  if (failures.length === 0) return here;
  const verdict = here.verdict === 'healthy' ? 'degraded' : here.verdict;
  return { ...here, verdict, warnings: [...failures, ...here.warnings] };
}
