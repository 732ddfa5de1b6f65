/** `holdfast leave`: removes this node from its cluster. */
import { sleep } from '../../base/clock.ts';
import { errorCode } from '../../base/errors.ts';
import {
  type Context,
  dataDirSuffix,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import type { Operations } from '../../cluster/operations.ts';

/** How many times, and at what interval, the agent is polled for its removal. */
const MAX_ATTEMPTS = 20;
const POLL_EVERY_MS = 150;

export const registerLeave: Register = (program, context) => {
  withOutput(program.command('leave').description('permanently remove this host from its cluster'))
    .option('--force', 'even if the others lose their quorum')
    .action(async (options: OutputOptions & { readonly force?: boolean }) => {
      const { self, cluster } = await withAgent(context, options, async (agent) => {
        const status = await agent.status({ linearizable: false });
        context.terminal.err(`removing ${status.self.name} from ${status.cluster.name} …\n`);
        await remove(context, agent, status.self, options.force === true);
        return status;
      });
      const { noteLeft } = await import('../../prepare/node-dir.ts');
      await noteLeft(pathsOf(options), self.id);
      const wipe = `holdfast reset --yes${dataDirSuffix(pathsOf(options))}`;
      print(
        context,
        options,
        { left: cluster.name, clusterId: cluster.id, nodeName: self.name },
        `${self.name} has left ${cluster.name}. Next:\n` +
          (context.environment.watchdogFile === undefined
            ? `  systemctl disable --now holdfast && ${wipe}\n`
            : '  remove its pod from this node\n'),
      );
    });
};

/**
 * Asks the leader to remove this node. The leader disconnects a member when it removes it, so the
 * reply may be lost. In that case, this node's own status shows whether it was removed.
 */
async function remove(
  context: Context,
  agent: Operations,
  self: { readonly id: string; readonly name: string },
  force: boolean,
): Promise<void> {
  try {
    await agent.removeMember({ name: self.name, force });
  } catch (error) {
    if (errorCode(error) !== 'outcome-unknown') throw error;
    for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
      const { members } = await agent.status({ linearizable: false });
      if (!members.some(({ id }) => id === self.id)) return;
      await sleep(context.clock, POLL_EVERY_MS);
    }
    throw error;
  }
}
