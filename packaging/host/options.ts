/** The command line of `install` and `uninstall`. A mistake ends the process before any change. */
import { parseArgs } from 'node:util';
import { parsePrefix } from './prefix.ts';

const usage = `Usage: install [--prefix DIR] [--restart]
       uninstall [--keep-data]

  --prefix DIR  install below DIR, with the units in /etc/systemd/system
                (default: the prefix of the existing installation, or /usr)
  --restart     hand over the VIP and restart a running agent
  --keep-data   proceed on a member, and keep its data (for package scripts)`;

interface Options {
  readonly prefix: string | null;
  readonly restart: boolean;
  readonly keepData: boolean;
}

function readOptions(): Options {
  try {
    const { values } = parseArgs({
      options: {
        prefix: { type: 'string' },
        restart: { type: 'boolean', default: false },
        'keep-data': { type: 'boolean', default: false },
        help: { type: 'boolean', short: 'h', default: false },
      },
    });
    if (values.help) {
      console.log(usage);
      process.exit(0);
    }
    const prefix = values.prefix === undefined ? null : parsePrefix(values.prefix);
    return { prefix, restart: values.restart, keepData: values['keep-data'] };
  } catch (error) {
    console.error(`holdfast: ${(error as Error).message}\n\n${usage}`);
    process.exit(2);
  }
}

export const options: Options = readOptions();
