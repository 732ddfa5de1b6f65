/**
 * Implements `member renumber`, for members whose addresses have changed so that they cannot reach
 * each other. It records the new addresses on this host, which needs no leader and leaves the Raft
 * log untouched. Once the restarted agents have elected a leader, each member reports its own new
 * address to that leader.
 */
import { OperatingError } from '../base/errors.ts';
import { UsageError } from '../cli-common/usage.ts';
import { endpointValue } from '../cli-common/values.ts';
import { addressProblem } from '../cluster/membership/admission.ts';
import type { StatusDocument } from '../cluster/status/document.ts';
import { type AddressOverride, overridesFile } from '../config/address-files.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { readAgentConfig, writeAgentConfig } from '../config/agent-file.ts';
import { DEFAULT_GRPC_PORT, type Endpoint, formatEndpoint } from '../config/endpoint.ts';
import type { Paths } from '../config/paths.ts';

export interface Move extends AddressOverride {
  readonly id: string;
  readonly name: string;
}

type KnownCluster = Pick<StatusDocument, 'members' | 'vips'>;

/**
 * Stores the new addresses in a local file, which overrides the addresses in the Raft log. Each run
 * replaces the whole file, so a mistake is corrected by running the command again.
 *
 * @param assignments each `NAME=HOST[:PORT]`
 */
export async function renumber(
  paths: Paths,
  cluster: KnownCluster,
  assignments: readonly string[],
): Promise<readonly Move[]> {
  const config = await readAgentConfig(paths.config);
  const moves = assignments.map((assignment) => parseMove(assignment, cluster));
  refuseDuplicates(moves, cluster);
  const own = moves.find(({ id }) => id === config.node.id);
  if (own !== undefined) writeAgentConfig(paths.config, movedConfig(config, own.to));
  const pending = moves.filter(({ from, to }) => from !== to);
  await overridesFile(paths).write(new Map(pending.map(({ id, from, to }) => [id, { from, to }])));
  return moves;
}

function parseMove(assignment: string, { members, vips }: KnownCluster): Move {
  const [, name, address] = /^([^=]+)=(.+)$/.exec(assignment) ?? [];
  if (name === undefined || address === undefined) {
    throw new UsageError(`expected NAME=HOST[:PORT], got ${JSON.stringify(assignment)}`);
  }
  const member = members.find((each) => each.name === name);
  if (member === undefined) {
    throw new OperatingError({
      code: 'member-unknown',
      message: `this host knows no member named ${name}; nothing was changed`,
      hint: 'see `holdfast member list`',
    });
  }
  const endpoint = endpointValue(`the address of ${name}`, address, split(member.address).port);
  const to = formatEndpoint(endpoint);
  const isVip = vips.some((vip) => vip.address === endpoint.host);
  const problem = isVip ? 'that is a VIP; give the host’s own address' : addressProblem(to);
  if (problem !== null) throw new UsageError(`${assignment}: ${problem}`);
  return { id: member.id, name, from: member.address, to };
}

function refuseDuplicates(moves: readonly Move[], { members }: KnownCluster): void {
  const owners = new Map<string, string>();
  for (const { name, address } of members) {
    const [move, repeated] = moves.filter((each) => each.name === name);
    if (repeated !== undefined) throw new UsageError(`${name} is given twice`);
    const to = move?.to ?? address;
    const owner = owners.get(to);
    if (owner !== undefined) throw new UsageError(`${owner} and ${name} would both have ${to}`);
    owners.set(to, name);
  }
}

/**
 * The configuration with a new advertised address. A listen address that used the old advertised
 * host or port gets the new one.
 */
function movedConfig(config: AgentConfig, advertise: string): AgentConfig {
  const from = split(config.advertise);
  const to = split(advertise);
  const follow = (listen: string): string => {
    const { host, port } = split(listen);
    return formatEndpoint({
      host: host === from.host ? to.host : host,
      port: port === from.port ? to.port : port,
    });
  };
  const http = { ...config.http, listen: follow(config.http.listen) };
  return { ...config, advertise, listen: follow(config.listen), http };
}

function split(endpoint: string): Endpoint {
  return endpointValue('a stored address', endpoint, DEFAULT_GRPC_PORT);
}
