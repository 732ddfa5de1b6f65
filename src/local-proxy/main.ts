/**
 * A separate entry point for `holdfast local run [--data-dir DIR]`. It exists to save memory:
 * bundled with the other commands, the local proxy would need twice as much. The launcher,
 * bin/holdfast, uses this entry point only for exactly that command line, and the main entry point
 * for any other.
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
