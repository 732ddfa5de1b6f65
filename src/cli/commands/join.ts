/** `holdfast join PEER`: makes this host a further member of a cluster; its agent does the rest. */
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
  caHashValue,
  httpListenFlag,
  type NetworkOptions,
  networkValues,
} from '../../cli-common/node-flags.ts';
import { UsageError } from '../../cli-common/usage.ts';
import { choiceValue, endpointValue, matchingValue } from '../../cli-common/values.ts';
import { DEFAULT_GRPC_PORT } from '../../config/endpoint.ts';
import { namePattern, nameRule } from '../../config/names.ts';
import type { Paths } from '../../config/paths.ts';
import type { JoinHostRequest } from '../../prepare/join.ts';
import type { ExistingNode } from '../../prepare/node-dir.ts';
import { distributionOption } from '../setup/distribution.ts';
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

interface JoinOptions extends StartOptions, NetworkOptions {
  readonly token?: string;
  readonly tokenFile?: string;
  readonly caHash: string;
  readonly name?: string;
  readonly role?: string;
  readonly replace?: string;
}

export const registerJoin: Register = (program, context) => {
  withNow(withOutput(program.command('join').description('add this host to a cluster')))
    .argument('<peer>', `HOST[:PORT] of any member (port ${DEFAULT_GRPC_PORT})`)
    .option('--token <token>', 'join token; prefer --token-file or HOLDFAST_TOKEN')
    .option('--token-file <file>', 'a file with the token; - for standard input')
    .requiredOption('--ca-hash <hash>', 'sha256:HEX of the cluster’s CA, as init printed it')
    .addOption(distributionOption())
    .option('--name <name>', 'node name (default: the host name)')
    .option(
      '--advertise <host:port>',
      'address for peers (default: the source address toward them)',
    )
    .option('--interface <name>', 'VIP interface on this host (default: chosen by subnet)')
    .option(...httpListenFlag)
    .option(
      '--role <role>',
      'voter, witness (no VIPs) or speaker (only Service VIPs); default: the token’s role, or voter',
    )
    .option('--replace <name>', 'replace a member whose disk is lost')
    .action(async (peer: string, options: JoinOptions) => {
      const paths = pathsOf(options);
      const { existingNode } = await import('../../prepare/node-dir.ts');
      const request = await requestOf(context, peer, options);
      await checkNow(options);
      const existing = await existingNode(paths);
      if (existing !== null) {
        const result = await already(existing, request, paths);
        print(context, options, result, alreadyText(existing.config));
        if (options.now) await finishSetup(context, options);
        return;
      }
      const { joinHost } = await import('../../prepare/join.ts');
      const config = await joinHost(requireToken(request), depsOf(context, options));
      const result = membershipOf(config, paths, false);
      print(context, options, result, enteredText(result, options));
      await finishSetup(context, options);
    });
};

type DraftRequest = Omit<JoinHostRequest, 'token'> & { readonly token: string | null };

async function requestOf(
  context: Context,
  peer: string,
  options: JoinOptions,
): Promise<DraftRequest> {
  const { defaultNodeName } = await import('../../prepare/host.ts');
  const { givenToken } = await import('../../prepare/secrets.ts');
  const { replace } = options;
  const { joinRoles, tokenRole } = await import('../../cluster/state/tokens.ts');
  const token = await givenToken(context, options);
  const role = choiceValue('--role', options.role ?? tokenRole(token ?? '') ?? 'voter', joinRoles);
  if (role === 'witness' && options.interface !== undefined) {
    throw new UsageError('--interface contradicts --role witness, which never holds a VIP');
  }
  return {
    peer: endpointValue('the peer', peer, DEFAULT_GRPC_PORT),
    token,
    caHash: caHashValue(options.caHash),
    name: matchingValue('--name', options.name ?? defaultNodeName(), namePattern, nameRule),
    role,
    ...networkValues(options),
    replace:
      replace === undefined ? null : matchingValue('--replace', replace, namePattern, nameRule),
  };
}

function requireToken(request: DraftRequest): JoinHostRequest {
  const { token } = request;
  if (token !== null) return { ...request, token };
  throw new UsageError('a token is needed: --token, --token-file or HOLDFAST_TOKEN');
}

/** Repeating the same `join` succeeds without changes. A different one is rejected. */
async function already(
  { config, origin }: ExistingNode,
  request: DraftRequest,
  paths: Paths,
): Promise<Membership> {
  const { readPki } = await import('../../pki/files.ts');
  const { caHashOf } = await import('../../pki/inspect.ts');
  const { hash, authorities } = readPki(paths.pki).ca;
  // The command may still name the CA with which this host first joined, although the CA has been
  // rotated since. So that hash is accepted too.
  const joinedWith = origin['CA hash'] ?? hash;
  const reset = `holdfast reset --yes${dataDirSuffix(paths)}`;
  const begin = `to start over, run \`holdfast leave\` and \`${reset}\``;
  const here = `this host is already a member of ${config.cluster.name} as ${config.node.name}`;
  if (![joinedWith, ...authorities.map(caHashOf)].includes(request.caHash)) {
    const message = `${here}, which is another cluster: its CA is ${hash}`;
    throw new OperatingError({ code: 'other-cluster', message, hint: begin });
  }
  const { differences } = await import('../../prepare/node-dir.ts');
  const { originOf } = await import('../../prepare/join.ts');
  const wanted = originOf({ ...request, token: '', caHash: joinedWith });
  // The join command may also be run on the host that created the cluster with `init`. That host
  // has no earlier `join` to compare with, so the command just succeeds.
  const founder = origin.command === 'init' && config.node.name === request.name;
  const [difference] = founder ? [] : differences(origin, wanted);
  if (difference !== undefined) {
    const message = `${here}, with different settings: ${difference}`;
    throw new OperatingError({ code: 'already-member', message, hint: begin });
  }
  return membershipOf(config, paths, true);
}

function enteredText({ nodeName, clusterName }: Membership, options: StartOptions): string {
  const next = options.now ? '\n' : ` ${startText(options)}`;
  return `${nodeName} is admitted to ${clusterName}.${next}`;
}
