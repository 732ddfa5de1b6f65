/** `holdfast unit`: a systemd unit for where this program stands, for installations without one. */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { OperatingError } from '../../base/errors.ts';
import type { Register } from '../context.ts';

/** Where a package puts the command. */
const usual = '/usr/bin/holdfast';
/** A package's versions come and go here; the usual command leads to the present one. */
const packaged = '/usr/lib/holdfast/';
/** The unit's sandbox hides them (ProtectHome). */
const hidden = /^\/(?:home|root|run\/user)\//;

export const registerUnit: Register = (program, { terminal }, done) => {
  program
    .command('unit')
    .description('print a systemd unit for this installation')
    .option('--local', 'print the unit for `holdfast local`')
    .action(
      done(async (options: { readonly local?: boolean }) => {
        // The entry is one folder below the program's own, built or not.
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
        const program = home.startsWith(packaged) ? usual : join(home, 'bin/holdfast');
        terminal.out(unit.replaceAll(usual, program));
        return 0;
      }),
    );
};
