/** `holdfast completion SHELL`: prints a shell completion script. */
import { Argument } from 'commander';
import type { Register } from '../../cli-common/context.ts';
import { type Shell, scripts } from '../completion/scripts.ts';
import { wordsOf } from '../completion/words.ts';

/**
 * The script is generated from the program's commands, so all other commands must have been
 * registered before this one runs.
 */
export const registerCompletion: Register = (program, { terminal }) => {
  program
    .command('completion')
    .description('print a shell completion script')
    .addArgument(new Argument('<shell>').choices(Object.keys(scripts)))
    .action(async (shell: Shell) => {
      terminal.out(scripts[shell](wordsOf(program)));
    });
};
