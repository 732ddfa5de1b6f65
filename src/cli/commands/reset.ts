/** `holdfast reset --yes`: returns this host to its state before `init` or `join`. */

import { agentRunning } from '../../base/agent-hints.ts';
import { OperatingError } from '../../base/errors.ts';
import { probeUnixSocket } from '../../base/unix-probe.ts';
import {
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import type { Paths } from '../../config/paths.ts';
import { sweptText } from '../swept-text.ts';

export const registerReset: Register = (program, context) => {
  withOutput(
    program.command('reset').description('delete the data, keys and configuration of this host'),
  )
    .option('--yes', 'confirm permanent deletion')
    .action(async (options: OutputOptions & { readonly yes?: boolean }) => {
      const paths = pathsOf(options);
      const { hasLeft, wipeLogsSetAside, wipeNode } = await import('../../prepare/node-dir.ts');
      if (options.yes !== true) throw unconfirmed(paths, await hasLeft(paths));
      // Unlike the lock below, the socket also shows an agent in another network namespace.
      if ((await probeUnixSocket(paths.socket)) === null) throw agentRunning(paths.dataDir);
      const { lockNamespace } = await import('../../linux/process/netns-lock.ts');
      const { sweepHost } = await import('../../linux/cleanup.ts');
      using _lock = await lockNamespace();
      const { removed: ofHost, ...host } = sweepHost(paths);
      const oldLogs = await wipeLogsSetAside(paths);
      const done = { removed: [...ofHost, ...oldLogs, ...(await wipeNode(paths))], ...host };
      print(context, options, done, sweptText(done) || 'there was nothing to wipe\n');
    });
};

function unconfirmed(paths: Paths, left: boolean): OperatingError {
  const hint = 'unless it is the last voter, run `holdfast leave` first; then repeat with --yes';
  return new OperatingError({
    code: 'unconfirmed',
    message: `this would wipe the node in ${paths.dataDir}; nothing was changed`,
    hint: left ? 'it has left its cluster: repeat with --yes' : hint,
  });
}
