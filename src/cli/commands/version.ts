/** `holdfast version`: prints the versions of Holdfast and its runtime. */

import {
  type OutputOptions,
  printJson,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import { version } from '../../config/version.ts';

export const registerVersion: Register = (program, { terminal }) => {
  withOutput(program.command('version').description('print the version')).action(
    async (options: OutputOptions) => {
      if (options.output === 'json') printJson(terminal, { version, node: process.version });
      else terminal.out(`holdfast ${version} (Node.js ${process.version})\n`);
    },
  );
};
