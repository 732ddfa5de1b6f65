/** `holdfast bootstrap`: the same command on every host creates or joins exactly one cluster. */
import type { Command } from 'commander';
import { describeError } from '../../base/errors.ts';
import {
  type Context,
  depsOf,
  pathsOf,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import { nameOf, readInput } from '../../cli-common/input.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { durationValue, isDhcpVip, joined } from '../../cli-common/values.ts';
import { MAX_MEMBERS } from '../../cluster/state/state.ts';
import type { AgentConfig } from '../../config/agent-config.ts';
import { formatEndpoint } from '../../config/endpoint.ts';
import type { PodSettings } from '../../pod/settings.ts';
import type { InitRequest } from '../../prepare/init.ts';
import { type PodFlags, podSettings, withPodFlags } from '../pod-flags.ts';
import { detectionNote, withDetectedPorts } from '../setup/distribution.ts';
import { checkNow, finishSetup, membershipOf, startText, withNow } from '../setup/start.ts';
import { type InitOptions, requestOf, withClusterOptions } from './init.ts';

export interface BootstrapOptions extends InitOptions {
  readonly secretFile?: string;
  readonly agentConfig?: string;
  readonly timeout?: string;
  readonly run?: boolean;
}

const MAX_SECRET_BYTES = 4_096;

/** Adds the flags that describe the cluster, except `--secret-file`. */
export function withBootstrapOptions(command: Command): Command {
  return withClusterOptions(
    command.option(
      '--peers <hosts>',
      'HOST[:PORT] of every host (default: join through the VIP)',
      joined,
    ),
  );
}

export const registerBootstrap: Register = (program, context) => {
  const command = program.command('bootstrap').description('create or join a cluster unattended');
  withBootstrapOptions(withNow(withOutput(command)))
    .option('--secret-file <file>', 'secret that all hosts share; - for standard input')
    .option('--agent-config <file>', 'hooks and other settings for the new agent.yaml')
    .option('--timeout <duration>', 'stop waiting after this time (default: never)')
    .option('--run', 'then run the agent in this process, for containers');
  withPodFlags(command).action(async (options: BootstrapOptions & PodFlags) => {
    const paths = pathsOf(options);
    if (options.now && options.run)
      throw new UsageError('--now cannot be combined with --run: each starts the agent');
    await checkNow(options);
    const pod = options.kubernetes && podSettings(options.kubernetes, options, context.environment);
    const preparing = pod ? preparePod(context, options, pod) : prepare(context, options);
    const { config, already } = await Promise.race([preparing, interrupted()]);
    const { removeCreatePermission } = await import('../../prepare/node-dir.ts');
    await removeCreatePermission(paths);
    const { cluster, node } = config;
    const result = membershipOf(config, paths, already);
    const next = already || options.run ? '' : startText(options);
    print(context, options, result, `${node.name} is a member of ${cluster.name}.\n${next}`);
    if (options.run !== true) {
      await finishSetup(context, options);
      return;
    }
    const { execCommand } = await import('../../linux/process/exec.ts');
    return execCommand([
      'agent',
      ...(paths.given === null ? [] : ['--data-dir', paths.dataDir]),
      ...(pod ? ['--pod', JSON.stringify(pod)] : []),
    ]);
  });
};

/** Validates the flags of {@link withBootstrapOptions}, without reading files or the network. */
export async function bootstrapRequest(
  context: Context,
  options: Omit<BootstrapOptions, 'secretFile'>,
): Promise<InitRequest> {
  const environment = { ...context.environment, token: null };
  const list = (options.peers ?? '').toLowerCase().replaceAll(/\s+/g, ',');
  const request = await requestOf({ ...context, environment }, { ...options, peers: list });
  const { peers, vips } = request;
  if (options.peers === undefined) {
    if (vips.length === 0) throw new UsageError('give --vip, --peers or both, to find the cluster');
    if (!vips.every(isDhcpVip)) return request;
    throw new UsageError('--vip dhcp needs --peers: new hosts do not know the leased address');
  }
  if (peers.length === 0 || peers.length > MAX_MEMBERS) {
    throw new UsageError(`--peers must list 1 to ${MAX_MEMBERS} hosts`);
  }
  if (new Set(peers.map(formatEndpoint)).size < peers.length) {
    throw new UsageError('--peers lists a host twice');
  }
  if (new Set(peers.map(({ port }) => port)).size > 1) {
    throw new UsageError('--peers must use the same port for every host');
  }
  if (peers.some(({ host }) => vips.includes(host))) {
    throw new UsageError('--peers must not list the VIP: leave out --peers to join through it');
  }
  return request;
}

async function prepare(
  context: Context,
  options: BootstrapOptions,
): Promise<{ readonly config: AgentConfig; readonly already: boolean }> {
  const { terminal } = context;
  const deps = depsOf(context, options);
  const { paths, printLine } = deps;
  const { secretFile } = options;
  if (secretFile === undefined) throw new UsageError('--secret-file is required');
  const request = await bootstrapRequest(context, options);
  const timeoutMs =
    options.timeout === undefined ? Infinity : durationValue('--timeout', options.timeout);
  const { existingNode } = await import('../../prepare/node-dir.ts');
  const { deriveBootstrapKey, storeBootstrapKey } = await import('../../pki/bootstrap-key.ts');
  const readKey = async (): Promise<string> =>
    deriveBootstrapKey(await readInput(terminal, secretFile, MAX_SECRET_BYTES));
  const existing = await existingNode(paths);
  if (existing === null) {
    const key = await readKey();
    const { Bootstrap } = await import('../../prepare/bootstrap.ts');
    const detected = withDetectedPorts(options, request);
    terminal.err(detectionNote(request, detected));
    const complete = await withSettings(context, detected, options.agentConfig);
    const config = await new Bootstrap(complete, key, timeoutMs, deps).run();
    await storeBootstrapKey(paths.pki, key);
    return { config, already: false };
  }
  try {
    // Only a voter stores the key that is derived from the bootstrap secret. That key lets a host
    // join as a voter, so witnesses and speakers must not have it.
    if (existing.config.role === 'voter') await storeBootstrapKey(paths.pki, await readKey());
  } catch (error) {
    // This is only a warning, because a host that is already a member must start even if the secret
    // file has been deleted.
    printLine(`warning: the bootstrap secret was not updated: ${describeError(error)}`);
  }
  return { config: existing.config, already: true };
}

async function preparePod(
  context: Context,
  options: BootstrapOptions,
  pod: PodSettings,
): ReturnType<typeof prepare> {
  const { PodStart } = await import('../../pod/start.ts');
  const environment = { ...context.environment, token: null };
  const flags = await requestOf({ ...context, environment }, options);
  // An earlier pod may have left its agent settings on this node. Without `--agent-config`, they
  // must return to their defaults, so null is passed, which stands for an empty settings file.
  const request = await withSettings(context, flags, options.agentConfig ?? null);
  const config = await new PodStart(request, pod, depsOf(context, options)).run();
  return { config, already: false };
}

async function withSettings(
  { terminal }: Context,
  request: InitRequest,
  file: string | null | undefined,
): Promise<InitRequest> {
  if (file === undefined) return request;
  const { parseAgentSettings } = await import('../../prepare/agent-settings.ts');
  const flags = { ...request, port: request.peers[0]?.port };
  const text = file === null ? '{}' : await readInput(terminal, file);
  const settings = parseAgentSettings(text, file === null ? 'agent.yaml' : nameOf(file), flags);
  return { ...request, interface: settings.interface, settings };
}

/**
 * Rejects on SIGTERM or SIGINT if this process is PID 1 of a container. Such a process would
 * otherwise ignore the signals, because it has no handler for them.
 */
function interrupted(): Promise<never> {
  return new Promise((_, reject) => {
    if (process.pid !== 1) return;
    for (const signal of ['SIGTERM', 'SIGINT']) {
      process.once(signal, () => reject(new Error(`bootstrap was stopped by ${signal}`)));
    }
  });
}
