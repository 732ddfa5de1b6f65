/** `holdfast reset --yes`: returns this host to its state before `init` or `join`. */

import { connect } from 'node:net';
import { agentHints } from '../../base/agent-hints.ts';
import { OperatingError } from '../../base/errors.ts';
import {
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import type { Paths } from '../../config/paths.ts';
import { sweptText } from '../swept-text.ts';

export const registerReset: Register = (program, context, done) => {
  withOutput(
    program.command('reset').description('delete the data, keys and configuration of this host'),
  )
    .option('--yes', 'confirm permanent deletion')
    .action(
      done(async (options: OutputOptions & { readonly yes?: boolean }) => {
        const paths = pathsOf(options);
        const { hasLeft, wipeLogsSetAside, wipeNode } = await import('../../prepare/node-dir.ts');
        if (options.yes !== true) throw unconfirmed(paths, await hasLeft(paths));
        if (await answers(paths.socket)) throw running(paths);
        const { lockNamespace } = await import('../../linux/process/netns-lock.ts');
        const { sweepHost } = await import('../../linux/cleanup.ts');
        const lock = await lockNamespace();
        try {
          const { removed: ofHost, ...host } = sweepHost(paths);
          const oldLogs = await wipeLogsSetAside(paths);
          const done = { removed: [...ofHost, ...oldLogs, ...(await wipeNode(paths))], ...host };
          print(context, options, done, sweptText(done) || 'there was nothing to wipe\n');
        } finally {
          lock.release();
        }
        return 0;
      }),
    );
};

/**
 * Whether an agent listens on the Unix socket at `path`. This also finds an agent in another
 * network namespace.
 */
function answers(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(path);
    socket.once('connect', () => {
      socket.destroy();
      resolve(true);
    });
    socket.once('error', () => resolve(false));
  });
}

function unconfirmed(paths: Paths, left: boolean): OperatingError {
  const hint = 'unless it is the last voter, run `holdfast leave` first; then repeat with --yes';
  return new OperatingError({
    code: 'unconfirmed',
    message: `this would wipe the node in ${paths.dataDir}; nothing was changed`,
    hint: left ? 'it has left its cluster: repeat with --yes' : hint,
    facts: { dir: paths.dataDir },
  });
}

function running(paths: Paths): OperatingError {
  return new OperatingError({
    code: 'agent-running',
    message: `an agent runs on ${paths.dataDir}`,
    ...agentHints.stop,
    facts: { dir: paths.dataDir },
  });
}
