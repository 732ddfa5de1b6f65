/** What must be true of a plan before it is printed or run. */
import { basename } from 'node:path';
import { OperatingError } from '../../base/errors.ts';
import { count, quoted } from '../../base/words.ts';
import { specToDocument } from '../../cluster/spec/document.ts';
import { parseSpecDocument } from '../../cluster/spec/parse.ts';
import { vipProblem } from '../../cluster/spec/vip-address.ts';
import { type OldTools, type Plan, planOf } from '../plan.ts';
import { type Remark, refused } from '../source.ts';

/** Builds the plan, and throws unless `holdfast apply` would accept its spec. */
export function validPlan(tools: OldTools): Plan {
  const plan = planOf(tools);
  try {
    const document = specToDocument({ clusterName: 'plan', revision: 0, spec: plan.spec });
    parseSpecDocument(document, { vipProblem, formerBackends: 0 });
    return plan;
  } catch (error) {
    if (!(error instanceof OperatingError)) throw error;
    throw (
      poolRefusal(error, tools) ??
      new OperatingError({
        code: 'migration-refused',
        message: `the configuration cannot be translated: ${error.message}`,
        hint: 'nothing was changed; correct the old configuration',
        facts: error.facts,
      })
    );
  }
}

/**
 * The spec's validation names a pool by its position in the plan, which the user has never seen.
 * This names the line of the old tool's resource instead. Null if the problem is not a pool's.
 */
function poolRefusal({ facts }: OperatingError, tools: OldTools): OperatingError | null {
  const [first] = Array.isArray(facts.problems) ? facts.problems : [];
  const [, index, key = '', problem] = /^spec\.pools\[(\d+)\]\.?(\w*)\S*: (.*)$/s.exec(first) ?? [];
  const objects = (tools.metalLb ?? tools.cilium)?.services?.poolObjects ?? [];
  const object = objects[Number(index)];
  if (object === undefined) return null;
  const field = object.at(key === 'name' ? 'metadata' : 'spec', key);
  const why = problem?.replaceAll(/spec\.pools\[(\d+)\]\S*/g, (_, at: string) => {
    return `the pool on line ${objects[Number(at)]?.line}`;
  });
  return refused(field.isSet ? field : object, `the pool's ${key || 'settings'}: ${why}`);
}

/** The ID with which the user accepts a finding in `--accept`: its file name and line. */
function idOf({ file, line }: Remark): string {
  return `${basename(file)}:${line}`;
}

/** The flag that accepts all blocking findings, quoted for a shell; null if there are none. */
export function acceptFlag(remarks: readonly Remark[]): string | null {
  const ids = [...new Set(remarks.filter(({ blocking }) => blocking).map(idOf))].join(',');
  if (ids === '') return null;
  return `--accept ${/^[\w.:,-]+$/.test(ids) ? ids : quoted(ids)}`;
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
  });
}
