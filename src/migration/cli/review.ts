/** What must be true of a plan before it is printed or run. */
import { basename } from 'node:path';
import { OperatingError } from '../../base/errors.ts';
import { count } from '../../base/words.ts';
import { specToDocument } from '../../cluster/spec/document.ts';
import { parseSpecDocument } from '../../cluster/spec/parse.ts';
import { vipProblem } from '../../cluster/spec/vip-address.ts';
import { type OldTools, type Plan, planOf } from '../plan.ts';
import type { Remark } from '../source.ts';

/** Builds the plan, and throws unless `holdfast apply` would accept its spec. */
export function validPlan(tools: OldTools): Plan {
  const plan = planOf(tools);
  try {
    const document = specToDocument({ clusterName: 'plan', revision: 0, spec: plan.spec });
    parseSpecDocument(document, { unsupportedDataPath: () => null, vipProblem });
    return plan;
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    throw new OperatingError({
      code: 'migration-refused',
      message: `the configuration cannot be translated: ${error.message}`,
      hint: 'nothing was changed; correct the old configuration',
      facts: error.facts,
    });
  }
}

/** The ID with which the user accepts a finding in `--accept`: its file name and line. */
function idOf({ file, line }: Remark): string {
  return `${basename(file)}:${line}`;
}

/** The flag that accepts all blocking findings, quoted for a shell; null if there are none. */
export function acceptFlag(remarks: readonly Remark[]): string | null {
  const ids = [...new Set(remarks.filter(({ blocking }) => blocking).map(idOf))].join(',');
  if (ids === '') return null;
  return `--accept ${/^[\w.:,-]+$/.test(ids) ? ids : `'${ids.replaceAll("'", `'\\''`)}'`}`;
}

/** @throws OperatingError `migration-blocked` */
export function requireAccepted(remarks: readonly Remark[], accepted: readonly string[]): void {
  const given = new Set(accepted);
  const open = remarks.filter(
    (each) =>
      each.blocking &&
      !['all', idOf(each), `${each.file}:${each.line}`].some((id) => given.has(id)),
  );
  if (open.length === 0) return;
  throw new OperatingError({
    code: 'migration-blocked',
    message: `${count(open.length, 'finding')} may affect traffic or access`,
    hint: `nothing was changed; edit the old configuration, or add ${acceptFlag(open)}`,
    facts: { remarks: open },
  });
}
