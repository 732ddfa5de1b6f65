/** `holdfast snapshot save|restore`: the replicated state in a file, and a new cluster from one. */
import type { Command } from 'commander';
import { errorCode, OperatingError } from '../../base/errors.ts';
import {
  type Context,
  depsOf,
  type OutputOptions,
  pathsOf,
  print,
  type Register,
  withAgent,
  withOutput,
} from '../../cli-common/context.ts';
import { readInput } from '../../cli-common/input.ts';
import {
  type CaOptions,
  caFiles,
  httpListenFlag,
  type NetworkOptions,
  networkValues,
} from '../../cli-common/node-flags.ts';
import { joined, matchingValue, namesValue } from '../../cli-common/values.ts';
import type { SavedSnapshot } from '../../cluster/operations.ts';
import { namePattern, nameRule } from '../../config/names.ts';
import type { RestoreRequest } from '../../prepare/restore.ts';
import { restoreSteps } from '../restore-steps.ts';

interface RestoreOptions extends OutputOptions, NetworkOptions, CaOptions {
  readonly fenced?: string;
  readonly name?: string;
  readonly yes?: boolean;
}

/**
 * The size limit for a snapshot file. The replicated state is limited to what one node can send to
 * another, and even a state of that size gives a smaller file than this.
 */
const MAX_SNAPSHOT_BYTES = 256 * 1024 * 1024;

export const registerSnapshot: Register = (program, context) => {
  const snapshot = program.command('snapshot').description('back up and restore the cluster state');

  withOutput(snapshot.command('save').description('save the state to a file'))
    .argument('<file>', '- for standard output')
    .action(async (file: string, options: OutputOptions) => {
      const saved = await savedState(context, options);
      const { snapshotText, writeSnapshot } = await import('../../prepare/save.ts');
      const text = snapshotText(saved);
      if (file === '-') {
        context.terminal.out(text);
        return;
      }
      await writeSnapshot(file, text);
      const { index, term } = saved;
      const line = `saved the state up to entry ${index} (term ${term}) to ${file}\n`;
      print(context, options, { file, index, term }, line);
    });

  registerRestore(snapshot, context);
};

/**
 * Saving works without a quorum, because a backup is then needed most. But this node's state may be
 * stale.
 */
const behindWarning = 'warning: this node has no quorum: the snapshot may lack recent changes\n';

/** Reads the state from the agent, or from disk if the agent is down. */
async function savedState(context: Context, options: OutputOptions): Promise<SavedSnapshot> {
  try {
    return await withAgent(context, options, async (agent) => {
      const { cluster } = await agent.status({ linearizable: false });
      if (cluster.quorum === false) context.terminal.err(behindWarning);
      return agent.saveSnapshot();
    });
  } catch (error) {
    if (errorCode(error) !== 'agent-down') throw error;
    const { savedAtRest } = await import('../../prepare/save.ts');
    return savedAtRest(pathsOf(options));
  }
}

function registerRestore(snapshot: Command, context: Context): void {
  withOutput(
    snapshot.command('restore').description('create a new cluster on this host from a file'),
  )
    .argument('<file>', '- for standard input')
    .option('--fenced <names>', 'all other former members, permanently shut down', joined)
    .option('--name <name>', 'node name (default: the previous one, or the host name)')
    .option('--interface <name>', 'VIP interface on this host (default: chosen by subnet)')
    .option('--advertise <host:port>', "address for peers (default: from the VIP's subnet)")
    .option(...httpListenFlag)
    .option('--ca-cert <file>', 'issue the cluster CA from this CA (PEM); needs --ca-key')
    .option('--ca-key <file>', 'key of --ca-cert (PEM); used once, never stored')
    .option('--yes', "confirm: replace this node's data and leave its cluster")
    .action(async (file: string, options: RestoreOptions) => {
      const request = await requestOf(context, file, options);
      const paths = pathsOf(options);
      if (options.yes !== true) throw unconfirmed(paths.dataDir);
      const { restoreSnapshot } = await import('../../prepare/restore.ts');
      const result = await restoreSnapshot(request, depsOf(context, options));
      print(context, options, result, restoreSteps(result, paths));
    });
}

async function requestOf(
  context: Context,
  file: string,
  options: RestoreOptions,
): Promise<RestoreRequest> {
  const { fenced } = options;
  const ca = caFiles(options);
  return {
    fenced: fenced === undefined ? [] : namesValue('--fenced', fenced),
    name: await nameOf(options),
    ...networkValues(options),
    ca,
    text: await readInput(context.terminal, file, MAX_SNAPSHOT_BYTES),
  };
}

/** The given name, else the existing node's name, else the host name. */
async function nameOf(options: RestoreOptions): Promise<string> {
  if (options.name !== undefined) {
    return matchingValue('--name', options.name, namePattern, nameRule);
  }
  const { formerConfig } = await import('../../prepare/restore.ts');
  const former = await formerConfig(pathsOf(options));
  if (former !== null) return former.node.name;
  const { defaultNodeName } = await import('../../prepare/host.ts');
  return defaultNodeName();
}

function unconfirmed(dir: string): OperatingError {
  return new OperatingError({
    code: 'unconfirmed',
    message:
      `this would create a new cluster in ${dir} from the snapshot; nothing was changed. ` +
      'If a former member still runs, two hosts may hold the VIP',
    hint: 'shut the others down permanently, then repeat it with --yes',
  });
}
