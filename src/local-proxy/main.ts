/**
 * A separate entry point for `holdfast local run [--data-dir DIR]`. If the local proxy were bundled
 * with the other commands, it would need twice the memory. The launcher, bin/holdfast, uses this
 * entry point only for exactly these arguments.
 */
import { describeError } from '../base/errors.ts';
import { readEnvironment } from '../config/env.ts';
import { localPathsFor } from '../config/paths.ts';
import { runLocal } from './run.ts';

process.title = 'holdfast local run';
process.umask(0o077);

const [, , dataDir = null] = process.argv.slice(3);
try {
  await runLocal(localPathsFor(dataDir), readEnvironment().notifySocket);
} catch (error) {
  process.stderr.write(`holdfast: ${describeError(error).replaceAll('\n', ' ')}\n`);
  process.exitCode = 1;
}
