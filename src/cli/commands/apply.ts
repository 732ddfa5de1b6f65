/**
 * `holdfast apply` and `holdfast diff`: replace the spec by a file, or show what that would change.
 */

import {
  type Context,
  type OutputOptions,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { applyWithWarnings, changesText, warnOfFrontends } from '../../cli-common/spec-change.ts';
import { single } from '../../cli-common/values.ts';
import type { ApplySpecResult } from '../../cluster/operations.ts';

interface ApplyOptions extends OutputOptions {
  readonly file: string;
  readonly dryRun?: boolean;
  readonly yes?: boolean;
}

export const registerApply: Register = (program, context) => {
  withOutput(program.command('apply').description('replace the spec with a file'))
    .requiredOption('-f, --file <file>', 'YAML or JSON; - for standard input', single('--file'))
    .option('--dry-run', 'show what would change, and change nothing')
    .option('--yes', 'also remove a VIP, a frontend or the last backend')
    .action(async (options: ApplyOptions) => {
      const dryRun = options.dryRun === true;
      const result = await applyFile(context, options, { dryRun, yes: options.yes === true });
      print(context, options, result, changesText(result, dryRun));
    });
};

export const registerDiff: Register = (program, context) => {
  withOutput(program.command('diff').description('show what applying a file would change'))
    .requiredOption('-f, --file <file>', 'YAML or JSON; - for standard input', single('--file'))
    .action(async (options: ApplyOptions) => {
      const result = await applyFile(context, options, { dryRun: true, yes: true });
      print(context, options, result, changesText(result, true));
    });
};

async function applyFile(
  context: Context,
  options: ApplyOptions,
  how: { readonly dryRun: boolean; readonly yes: boolean },
): Promise<ApplySpecResult> {
  const { readSpecFile } = await import('../spec-file.ts');
  const file = await readSpecFile(context.terminal, options.file);
  return file.checkedBy(async (document) => {
    const result = await withAgent(context, options, (agent) =>
      applyWithWarnings(context, agent, { document, ...how }),
    );
    const { parseSpecDocument } = await import('../../cluster/spec/parse.ts');
    try {
      warnOfFrontends(context, parseSpecDocument(document).spec.frontends);
    } catch {
      // The document was parsed here only for the warnings. The leader has accepted it, so an error
      // means that the leader is newer and knows fields that this version cannot read.
    }
    return result;
  });
}
