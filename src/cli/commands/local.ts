/** `holdfast local join|run|status|leave`: how non-member hosts reach the API servers. */
import type { Command } from 'commander';
import { OperatingError } from '../../base/errors.ts';
import {
  type CommonOptions,
  type Context,
  type OutputOptions,
  print,
  type Register,
  withDataDir,
  withOutput,
} from '../../cli-common/context.ts';
import { caHashValue } from '../../cli-common/node-flags.ts';
import { count, shortTime, table } from '../../cli-common/table.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { endpointValue, joined, portValue } from '../../cli-common/values.ts';
import type { ApiServers } from '../../cluster/api-servers.ts';
import { DEFAULT_GRPC_PORT, formatEndpoint } from '../../config/endpoint.ts';
import { type LocalPaths, localPathsFor } from '../../config/paths.ts';
import type { LocalSettings } from '../../local-proxy/settings.ts';
import type { LocalStatus } from '../../local-proxy/status.ts';

interface JoinOptions extends OutputOptions {
  readonly token?: string;
  readonly tokenFile?: string;
  readonly caHash: string;
  readonly port?: string;
  readonly catchVip?: boolean;
}

export const registerLocal: Register = (program, context, setExitCode) => {
  const local = program
    .command('local')
    .description('run an API server proxy on a worker node; works without the VIP');
  addJoin(local, context);
  withDataDir(local.command('run').description('run the local proxy, as systemd does')).action(
    async (options: CommonOptions) => {
      const { runLocal } = await import('../../local-proxy/run.ts');
      await runLocal(pathsOf(options), context.environment.notifySocket);
    },
  );
  withOutput(local.command('status').description('probe the API servers and show the results'))
    .option('--check', 'exit with 1 if no API server responds')
    .action(async (options: OutputOptions & { readonly check?: boolean }) => {
      const { askStatus } = await import('../../local-proxy/status.ts');
      const status = await askStatus(pathsOf(options));
      print(context, options, status, statusText(status));
      const isServed = status.ports.every(({ servers }) => servers.some((each) => each.answers));
      setExitCode(options.check === true && !isServed ? 1 : 0);
    });
  withOutput(local.command('leave').description('remove the local proxy configuration')).action(
    async (options: OutputOptions) => {
      const removed = await forget(pathsOf(options));
      const text = removed.map((path) => `removed ${path}\n`).join('');
      print(context, options, { removed }, text || 'there was nothing to remove\n');
    },
  );
  withDataDir(
    local
      .command('cleanup')
      .description('remove the VIP redirect of a killed proxy, as systemd does'),
  ).action(async () => {
    const { releaseVips } = await import('../../linux/nftables/caught-vips.ts');
    if (process.platform === 'linux') await releaseVips();
  });
};

function pathsOf({ dataDir }: CommonOptions): LocalPaths {
  return localPathsFor(dataDir ?? null);
}

function addJoin(local: Command, context: Context): void {
  withOutput(
    local.command('join').description('fetch the API server list from a member and store it'),
  )
    .argument('<member>', `HOST[:PORT] of any member (port ${DEFAULT_GRPC_PORT})`)
    .option('--token <token>', 'from `token create --local`; prefer a file or HOLDFAST_TOKEN')
    .option('--token-file <file>', 'a file with the token; - for standard input')
    .requiredOption('--ca-hash <hash>', 'sha256:HEX of the cluster’s CA, as init printed it')
    .option('--port <port>', 'frontend port to serve on 127.0.0.1; repeatable', joined)
    .option('--catch-vip', "also redirect this host's VIP connections to the proxy")
    .option('--no-catch-vip', 'undo the --catch-vip of an earlier join')
    .action(async (member: string, options: JoinOptions) => {
      const paths = pathsOf(options);
      const settings = await settingsOf(context, member, options);
      const { askApiServers } = await import('../../rpc/discovery/client.ts');
      const reported = await askApiServers({ ...settings, clock: context.clock });
      requireServed(reported, settings.ports);
      const { servedHere, writeWhole } = await import('../../local-proxy/settings.ts');
      const servers = servedHere(reported, settings.ports);
      await writeWhole(paths.servers, servers);
      await writeWhole(paths.settings, settings);
      const result = { ports: servers.ports, catchesVip: settings.catchVip };
      print(context, options, result, await joinedText(servers, paths));
    });
}

/** A worker joins again when it gets a new token. The options that it then leaves out are kept. */
async function settingsOf(
  context: Context,
  member: string,
  { port, catchVip, caHash, ...options }: JoinOptions,
): Promise<LocalSettings> {
  const { givenToken } = await import('../../prepare/secrets.ts');
  const token = await givenToken(context, options, 'local');
  if (token === null) {
    throw new UsageError('a token is needed: --token, --token-file or HOLDFAST_TOKEN');
  }
  const { readSettings } = await import('../../local-proxy/settings.ts');
  // Joining is also the remedy for a damaged file, so no failure to read it may stop the command.
  const former = await readSettings(pathsOf(options)).catch(() => null);
  const ports = port?.split(',').map((each) => portValue('--port', each.trim()));
  return {
    members: [formatEndpoint(endpointValue('the member', member, DEFAULT_GRPC_PORT))],
    token,
    caHash: caHashValue(caHash),
    ports: [...new Set(ports ?? former?.ports ?? [6443])],
    catchVip: catchVip ?? former?.catchVip ?? false,
  };
}

function requireServed({ ports }: ApiServers, wanted: readonly number[]): void {
  const served = ports.map(({ port }) => port);
  const missing = wanted.find((port) => !served.includes(port));
  if (missing === undefined) return;
  throw new OperatingError({
    code: 'port-not-served',
    message: `the cluster has no API server frontend on port ${missing}; nothing was written`,
    hint: `set --port to one of: ${served.join(', ') || 'none yet, see `holdfast frontend add`'}`,
  });
}

async function joinedText({ ports }: ApiServers, paths: LocalPaths): Promise<string> {
  const lines = ports.map(({ port, servers }) => {
    const each = servers.map(({ address, port }) => formatEndpoint({ host: address, port }));
    return `127.0.0.1:${port} will forward to ${each.join(', ') || 'no server yet'}.\n`;
  });
  const verb = (await isRunning(paths)) ? 'restart' : 'enable --now';
  const start =
    paths.given === null
      ? `systemctl ${verb} holdfast-local`
      : `holdfast local run --data-dir ${paths.given}`;
  return `${lines.join('')}Now start it on this host:\n  ${start}\n`;
}

async function isRunning(paths: LocalPaths): Promise<boolean> {
  const { askStatus } = await import('../../local-proxy/status.ts');
  return askStatus(paths).then(
    () => true,
    () => false,
  );
}

async function forget(paths: LocalPaths): Promise<readonly string[]> {
  if (await isRunning(paths)) {
    throw new OperatingError({
      code: 'listener-running',
      message: 'the local proxy is running on this host; nothing was changed',
      hint:
        process.platform === 'linux'
          ? 'stop it first with `systemctl disable --now holdfast-local`'
          : 'stop `holdfast local run` first',
    });
  }
  const { removeSettings } = await import('../../local-proxy/settings.ts');
  return removeSettings(paths);
}

function statusText({ ports, catchesVip, toldAt, problems }: LocalStatus): string {
  const parts = ports.map(({ port, vips, servers }) => {
    const healthy = servers.filter(({ answers }) => answers).length;
    const caught = catchesVip ? vips.map((host) => formatEndpoint({ host, port })) : [];
    const places = [`127.0.0.1:${port}`, ...caught].join(' and ');
    const rows = servers.map(({ address, port, answers, ready, draining, connections }) => [
      formatEndpoint({ host: address, port }),
      answers ? 'yes' : 'no',
      [ready ? [] : ['not ready'], draining ? ['drained'] : []].flat().join(', '),
      String(connections),
    ]);
    const head = `${places}: ${healthy} of ${count(servers.length, 'API server')} answer\n`;
    return head + table(['server', 'answers', 'state', 'connections'], rows);
  });
  const reported =
    toldAt === null
      ? 'Using the stored server list: no member has responded since startup.'
      : `The server list was last updated at ${shortTime(toldAt)}.`;
  return [...parts, `${reported}\n`, ...problems.map((problem) => `! ${problem}\n`)].join('\n');
}
