/** `holdfast init`: makes this host the first of a new cluster, and prints how the others join. */

import type { Command } from 'commander';
import { OperatingError } from '../../base/errors.ts';
import {
  type Context,
  dataDirSuffix,
  depsOf,
  pathsOf,
  print,
  type Register,
  withOutput,
} from '../../cli-common/context.ts';
import {
  type CaOptions,
  caFiles,
  httpListenFlag,
  type NetworkOptions,
  networkValues,
} from '../../cli-common/node-flags.ts';
import {
  type RoutingOptions,
  routingRequest,
  withRoutingFlags,
} from '../../cli-common/routing-flags.ts';
import { shortTime } from '../../cli-common/table.ts';
import { UsageError } from '../../cli-common/usage.ts';
import {
  choiceValue,
  durationValue,
  endpointValue,
  isDhcpVip,
  joined,
  listed,
  matchingValue,
  portValue,
  vipValue,
} from '../../cli-common/values.ts';
import { vipNameOf } from '../../cli-common/vip-name.ts';
import { apiEndpointOf, distributionNamed } from '../../cluster/distributions.ts';
import { DEFAULT_GRPC_PORT } from '../../config/endpoint.ts';
import { namePattern, nameRule } from '../../config/names.ts';
import type { InitRequest } from '../../prepare/init.ts';
import type { ExistingNode } from '../../prepare/node-dir.ts';
import {
  detectionNote,
  distributionOption,
  withDetectedPorts,
  withPortsOf,
} from '../setup/distribution.ts';
import {
  alreadyText,
  checkNow,
  finishSetup,
  type Membership,
  membershipOf,
  type StartOptions,
  startText,
  withNow,
} from '../setup/start.ts';

export interface InitOptions extends StartOptions, RoutingOptions, NetworkOptions, CaOptions {
  /** Absent for a cluster that serves only Services. */
  readonly vip?: string;
  readonly vipPort: string;
  readonly backendPort: string;
  readonly frontend: readonly string[];
  readonly name?: string;
  readonly clusterName: string;
  readonly tokenFile?: string;
  readonly tokenTtl?: string;
  readonly peers?: string;
  readonly beside?: boolean;
}

/** What `init -o json` prints; scripts depend on it. */
interface InitResult extends Omit<Membership, 'nodeId'> {
  /**
   * The join token. Null if `init` is being repeated and its first run generated the token. The
   * cluster stores only a token's hash, so it cannot be shown again.
   */
  readonly token: string | null;
  readonly caHash: string;
  readonly joinCommand: string | null;
}

const apiServerPort = '6443';

/** Adds the flags that `init` and `bootstrap` share. */
export function withClusterOptions(command: Command): Command {
  command
    .option(
      '--vip <addresses>',
      'IP, DNS name or dhcp[:CLIENT-ID]; repeatable (default: Services only)',
      joined,
    )
    .addOption(distributionOption())
    .option('--vip-port <port>', 'the port on the VIP', apiServerPort)
    .option('--backend-port <port>', 'the port of the API server on every member', apiServerPort)
    .option('--frontend <port>', 'an additional port, PORT[:tcp|:https]; repeatable', listed, [])
    .option('--interface <name>', 'VIP interface on this host (default: chosen by subnet)')
    .option('--name <name>', 'node name (default: the host name)')
    .option('--cluster-name <name>', 'name of the cluster', 'holdfast')
    .option(...httpListenFlag);
  return withRoutingFlags(command);
}

export const registerInit: Register = (program, context) => {
  withClusterOptions(
    withNow(withOutput(program.command('init').description('create a cluster on this host'))),
  )
    .option('--advertise <host:port>', "address for peers (default: from the VIP's subnet)")
    .option('--token-file <file>', 'use this join token; - for standard input')
    .option('--token-ttl <duration>', 'lifetime of the join token (default: 2h)')
    .option('--ca-cert <file>', 'issue the cluster CA from this CA (PEM); needs --ca-key')
    .option('--ca-key <file>', 'key of --ca-cert (PEM); used once, never stored')
    .option('--peers <hosts>', 'refuse if one of these hosts already runs a cluster', joined)
    .option('--beside', 'leave the VIP with its current tool until `migrate run`')
    .action(async (options: InitOptions) => {
      const paths = pathsOf(options);
      const { existingNode } = await import('../../prepare/node-dir.ts');
      const given = await requestOf(context, options);
      const request = withDetectedPorts(options, given);
      await checkNow(options);
      const existing = await existingNode(paths);
      if (existing !== null) {
        const result = await already(existing, [given, request], options);
        print(context, options, result, alreadyText(existing.config));
        if (options.now) await finishSetup(context, options);
        return;
      }
      const { initCluster } = await import('../../prepare/init.ts');
      const founded = await initCluster(request, depsOf(context, options));
      const { config, token, caHash } = founded;
      const joinCommand = joinCommandOf(config.advertise, token, caHash, options);
      const { nodeId: _, ...membership } = membershipOf(config, paths, false);
      const result: InitResult = { token, caHash, joinCommand, ...membership };
      context.terminal.err(detectionNote(given, request));
      print(context, options, result, foundedText(result, options, founded.tokenExpires));
      await finishSetup(context, options, apiEndpointOf(founded.spec, config.advertise));
    });
};

export async function requestOf(context: Context, options: InitOptions): Promise<InitRequest> {
  // The code that reads the host name is loaded only if `--name` is missing. `holdfast manifest`
  // also calls this function, always with a name, and must run on systems other than Linux.
  const loadHost = () => import('../../prepare/host.ts');
  const { givenToken } = await import('../../prepare/secrets.ts');
  const { tokenFile, tokenTtl } = options;
  const ca = caFiles(options);
  if (options.vip === undefined) refuseVipFlags(options);
  const vips = (options.vip?.split(',') ?? [])
    .map((text) => text.trim())
    .map((text) => (isDhcpVip(text) ? text : (vipNameOf(text) ?? vipValue('--vip', text))));
  if (new Set(vips).size !== vips.length) throw new UsageError('--vip names an address twice');
  const network = networkValues(options);
  if (network.advertise !== null && vips.includes(network.advertise.host)) {
    throw new UsageError('--advertise must not be the VIP: use a fixed address of this host');
  }
  const frontends = options.frontend.map(frontendValue);
  const vipPort = portValue('--vip-port', options.vipPort);
  const ports = [vipPort, ...frontends.map(({ port }) => port)];
  if (new Set(ports).size !== ports.length) {
    throw new UsageError('--frontend and --vip-port name the same port twice');
  }
  return withPortsOf(distributionNamed(options.for), {
    clusterName: matchingValue('--cluster-name', options.clusterName, namePattern, nameRule),
    name: matchingValue(
      '--name',
      options.name ?? (await loadHost()).defaultNodeName(),
      namePattern,
      nameRule,
    ),
    vips,
    vipPort,
    backendPort: portValue('--backend-port', options.backendPort),
    frontends,
    ...network,
    token: await givenToken(context, tokenFile === undefined ? {} : { tokenFile }),
    ...(tokenTtl !== undefined && { tokenTtlMs: await tokenTtlValue(tokenTtl) }),
    ca,
    routing: routingRequest(options),
    isBeside: options.beside === true,
    peers: (options.peers ?? '')
      .split(',')
      .filter((text) => text.trim() !== '')
      .map((text) => endpointValue('--peers', text.trim(), DEFAULT_GRPC_PORT)),
  });
}

async function tokenTtlValue(text: string): Promise<number> {
  const { tokenTtlMs } = await import('../../cluster/requests.ts');
  const ttlMs = durationValue('--token-ttl', text);
  if (ttlMs >= tokenTtlMs.low && ttlMs <= tokenTtlMs.high) return ttlMs;
  throw new UsageError('--token-ttl must be between one second and one year');
}

/**
 * Called without `--vip`. Refuses the flags that describe a VIP, because they show that `--vip` was
 * forgotten.
 */
function refuseVipFlags(options: InitOptions): void {
  const [flag] =
    Object.entries({
      '--vip-port': options.vipPort !== apiServerPort,
      '--backend-port': options.backendPort !== apiServerPort,
      '--frontend': options.frontend.length > 0,
      '--for': options.for !== undefined && options.for !== 'none',
      '--beside': options.beside,
      '--announce': options.announce,
      '--ecmp': options.ecmp,
      '--community': options.community,
      '--local-preference': options.localPreference,
      '--med': options.med,
    }).find(([, isGiven]) => isGiven) ?? [];
  if (flag !== undefined) throw new UsageError(`${flag} needs --vip`);
}

/**
 * Handles `init` on a host that is already a member. Repeating the same `init` succeeds without
 * changes, and a different one is rejected.
 *
 * `init` adds the ports of a Kubernetes distribution that it finds on the host, and one may have
 * been installed since the first run. The command therefore counts as the same if the first run
 * matches either `request`, which lacks those ports, or `detected`, which has them.
 */
async function already(
  { config, origin }: ExistingNode,
  [request, detected]: readonly [InitRequest, InitRequest],
  options: InitOptions,
): Promise<InitResult> {
  const paths = pathsOf(options);
  const { differences } = await import('../../prepare/node-dir.ts');
  const { originOf } = await import('../../prepare/init.ts');
  const { readPki } = await import('../../pki/files.ts');
  const [difference] = differences(origin, originOf(request));
  if (difference !== undefined && differences(origin, originOf(detected)).length > 0) {
    throw new OperatingError({
      code: 'already-member',
      message:
        `this host is already a member of ${config.cluster.name} as ${config.node.name}, ` +
        `with different settings: ${difference}`,
      hint:
        'change a cluster with `holdfast apply`; to start over, wipe this host with ' +
        `\`holdfast reset --yes${dataDirSuffix(paths)}\``,
    });
  }
  const { hash: caHash } = readPki(paths.pki).ca;
  const { token } = request;
  const joinCommand =
    token === null ? null : joinCommandOf(config.advertise, token, caHash, options);
  const { nodeId: _, ...membership } = membershipOf(config, paths, true);
  return { token, caHash, joinCommand, ...membership };
}

function joinCommandOf(
  advertise: string,
  token: string,
  caHash: string,
  options: StartOptions,
): string {
  const flags = [options.for && `--for ${options.for}`, options.now && '--now'].filter(Boolean);
  return [`holdfast join ${advertise} --token ${token} --ca-hash ${caHash}`, ...flags].join(' ');
}

function foundedText(result: InitResult, options: StartOptions, tokenExpires: string): string {
  return (
    `Cluster ${result.clusterName} is prepared, with ${result.nodeName} as its first ` +
    'member.\n\n' +
    (options.now ? 'On each' : `${startText(options)}\nThen, on each`) +
    ' additional host:\n' +
    `  ${result.joinCommand}\n\n` +
    `The token expires at ${shortTime(tokenExpires)}. To create another:\n` +
    '  holdfast token create --print-join-command\n'
  );
}

/** `PORT[:tcp|:https]`; an https port is probed as an API server. */
function frontendValue(text: string): { readonly port: number; readonly check: 'tcp' | 'https' } {
  const [port = '', check = 'tcp', ...rest] = text.split(':');
  if (rest.length > 0) throw new UsageError(`--frontend must be PORT[:tcp|:https], not ${text}`);
  return {
    port: portValue('--frontend', port),
    check: choiceValue('--frontend PORT:', check, ['tcp', 'https']),
  };
}
