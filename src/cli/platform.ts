/** The commands that run on other systems than Linux. They must not load `linux/libc.ts` there. */
import type { Command } from 'commander';
import { OperatingError } from '../base/errors.ts';
import type { Terminal } from '../cli-common/terminal.ts';

const portable = /^holdfast (?:manifest|migrate plan|local|version|completion)\b/;

/** @throws OperatingError `needs-linux` */
export function requirePlatform(command: Command, terminal: Pick<Terminal, 'err'>): void {
  if (process.platform === 'linux') return;
  const name = fullName(command);
  if (!portable.test(name)) {
    const hint = 'run it on a member; `manifest`, `migrate plan` and `local` work here';
    throw new OperatingError({ code: 'needs-linux', message: `\`${name}\` needs Linux`, hint });
  }
  // The command that `token create --local` prints has this flag, and must work on every worker.
  if (command.getOptionValue('catchVip') === true) {
    command.setOptionValue('catchVip', false);
    terminal.err('warning: `--catch-vip` needs Linux and is ignored; point clients at 127.0.0.1\n');
  }
}

function fullName(command: Command): string {
  return command.parent === null ? command.name() : `${fullName(command.parent)} ${command.name()}`;
}
