/** `holdfast unit`: prints a systemd unit for this installation's path. */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { OperatingError } from '../../base/errors.ts';
import type { Register } from '../../cli-common/context.ts';

/** Where a package puts the command. */
const usual = '/usr/bin/holdfast';
/**
 * Matches the directory of an installed version. An upgrade replaces that directory, so the unit
 * uses PREFIX/bin/holdfast, which always links to the current version.
 */
const versioned = /\/lib\/holdfast\/(?:package|versions\/[^/]+)$/;
/** The directories that the unit's sandbox hides from the agent (ProtectHome). */
const hidden = /^\/(?:home|root|run\/user)\//;

export const registerUnit: Register = (program, { terminal }) => {
  program
    .command('unit')
    .description('print a systemd unit for this installation')
    .option('--local', 'print the unit for `holdfast local`')
    .action(async (options: { readonly local?: boolean }) => {
      // The entry point is one directory below the package root, in source and in a build.
      const home = dirname(dirname(process.argv[1] ?? ''));
      if (hidden.test(home)) {
        throw new OperatingError({
          code: 'hidden-program',
          message: `the program is in ${home}, which the service cannot access`,
          hint: 'install it for all users: `sudo npm install -g …`, or a package',
        });
      }
      const name = options.local === true ? 'holdfast-local.service' : 'holdfast.service';
      const unit = readFileSync(join(home, 'systemd', name), 'utf8');
      const program = join(home.replace(versioned, ''), 'bin/holdfast');
      terminal.out(unit.replaceAll(usual, program));
    });
};
