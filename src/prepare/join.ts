/**
 * Implements `join`: requests admission from a member, and stores the reply. The key is written
 * first, so that an interrupted join can be repeated with the same identity.
 */
import { rm } from 'node:fs/promises';
import type { Clock } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import { probeTcp } from '../base/tcp-probe.ts';
import type { AdmitResult } from '../cluster/operations.ts';
import { joinerSnapshot } from '../cluster/state/bootstrap.ts';
import { FORMAT_VERSION } from '../cluster/state/state.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { writeAgentConfig } from '../config/agent-file.ts';
import { DEFAULT_GRPC_PORT, type Endpoint, formatEndpoint } from '../config/endpoint.ts';
import { version } from '../config/version.ts';
import { filesNaming } from '../linux/host/address-files.ts';
import { readNodeKey, writePki } from '../pki/files.ts';
import { createKey, createRequest } from '../pki/issue.ts';
import { requestAdmission } from '../rpc/join/client.ts';
import { createDataDir } from '../storage/data-dir.ts';
import { placeVip } from '../vip/interface-choice.ts';
import type { Link } from '../vip/ports.ts';
import { unmanagedOf, unmanagedRemedy } from '../vip/unmanaged.ts';
import { type AgentSettings, initialSettings } from './agent-settings.ts';
import { isUnresolved } from './conflicts.ts';
import { freeListenHost, hostLinks, readyLink } from './host.ts';
import type { Deps } from './init.ts';
import { checkMemberAddresses } from './member-addresses.ts';
import { beginNode, finishNode, type Origin } from './node-dir.ts';

export interface JoinHostRequest {
  readonly peer: Endpoint;
  readonly token: string;
  readonly caHash: string;
  readonly name: string;
  readonly role: 'voter' | 'witness' | 'speaker';
  /**
   * The address at which other members reach this one. Null chooses the address from which this
   * host reaches the peer.
   */
  readonly advertise: Endpoint | null;
  readonly interface: string | null;
  readonly httpListen: string | null;
  /** Name of the member whose place this host takes. */
  readonly replace: string | null;
  /** This host's port, if `advertise` is null. */
  readonly port?: number;
  readonly settings?: AgentSettings;
  /** Deletes the log of a former membership, but only once this host is admitted. */
  readonly replacesLog?: boolean;
}

/** How long to wait for a connection. A running peer on the same site accepts at once. */
const CONNECT_WITHIN_MS = 3000;

/** @throws OperatingError if the host cannot join */
export async function joinHost(request: JoinHostRequest, deps: Deps): Promise<AgentConfig> {
  const { paths, clock, printLine } = deps;
  const links = hostLinks(clock);
  if (request.interface !== null) refuseMissing(request.interface, links);
  const address = formatEndpoint(request.peer);
  const own = await ownAddressTowards(request.peer, clock);
  const advertise = request.advertise ?? { host: own, port: request.port ?? DEFAULT_GRPC_PORT };
  const listenHost = await freeListenHost(advertise.port);

  await beginNode(paths, originOf(request));
  const key = readNodeKey(paths.pki) ?? createKey();
  writePki(paths.pki, { key });
  const carrier = likelyCarrier(request, links, own);
  if (carrier !== undefined) readyLink(carrier);
  printLine(`requesting admission from ${address} …`);
  const admitted = await requestAdmission({
    address,
    caHash: request.caHash,
    clock,
    request: {
      token: request.token,
      name: request.name,
      address: formatEndpoint(advertise),
      role: request.role,
      csr: await createRequest({ key, name: request.name }),
      version,
      formatVersion: FORMAT_VERSION,
      replace: request.replace,
    },
  });
  await checkMemberAddresses(admitted.members, request, links, deps);
  warnOfVips(admitted, request, deps, links);

  const config: AgentConfig = {
    node: { id: admitted.nodeId, name: request.name },
    cluster: { id: admitted.clusterId, name: admitted.clusterName },
    role: request.role,
    listen: formatEndpoint({ host: listenHost, port: advertise.port }),
    advertise: formatEndpoint(advertise),
    ...initialSettings(request),
    ...request.settings,
  };
  if (request.replacesLog) await rm(paths.raft, { recursive: true, force: true });
  const { certificate, caCertificate, caKey } = admitted;
  writePki(paths.pki, { caCertificate, caKey, certificate });
  writeAgentConfig(paths.config, config);
  const identity = {
    clusterId: admitted.clusterId,
    nodeId: admitted.nodeId,
    name: request.name,
  };
  await createDataDir(paths.raft, identity, joinerSnapshot(admitted));
  await finishNode(paths, admitted.awaitsFirstServer);
  return config;
}

/**
 * Joins the cluster. If an unreachable member already has this host's name or address, this host
 * replaces that member.
 */
export async function joinReplacing(request: JoinHostRequest, deps: Deps): Promise<AgentConfig> {
  try {
    return await joinHost(request, deps);
  } catch (error) {
    const isTaken = error instanceof OperatingError && /^(name|address)-taken$/.test(error.code);
    const former = isTaken && request.replace === null ? error.facts.name : null;
    if (typeof former !== 'string') throw error;
    deps.printLine(`replacing the member ${former}, which had this address or name`);
    return joinHost({ ...request, replace: former }, deps);
  }
}

/**
 * The settings of this `join`. If `join` is run again on this host, it counts as a harmless
 * repetition only if these settings are the same. The peer and the token may differ.
 */
export function originOf(request: JoinHostRequest): Origin {
  return {
    command: 'join',
    name: request.name,
    role: request.role,
    'CA hash': request.caHash,
    ...(request.interface === null ? {} : { interface: request.interface }),
    ...(request.advertise === null ? {} : { advertise: formatEndpoint(request.advertise) }),
  };
}

/**
 * Guesses which interface will carry the VIPs, so that it can be prepared for the fence. The VIPs
 * themselves are not known until this host has been admitted.
 */
function likelyCarrier(
  { interface: wanted, role }: Pick<JoinHostRequest, 'interface' | 'role'>,
  links: readonly Link[],
  own: string,
): Link | undefined {
  if (role === 'witness') return undefined;
  const named = links.find(({ name }) => name === wanted);
  return named ?? links.find(({ addresses }) => addresses.some(({ address }) => address === own));
}

function refuseMissing(wanted: string, links: readonly Link[]): void {
  // Only a plain interface name is checked here. What a selector of the form `KIND:VALUE` finds can
  // depend on the VIP, which is not known yet.
  if (wanted.includes(':') || links.some(({ name }) => name === wanted)) return;
  const names = links.filter((link) => !link.loopback).map(({ name }) => name);
  throw new OperatingError({
    code: 'interface-missing',
    message: `interface ${wanted} does not exist`,
    hint: `this host has ${names.join(', ') || 'none'}`,
  });
}

/**
 * Warns of VIPs that this host cannot hold, or that another tool has configured here. These are not
 * errors, because such a host can still vote.
 */
function warnOfVips(
  admitted: AdmitResult,
  request: JoinHostRequest,
  { printLine }: Deps,
  links: readonly Link[],
): void {
  const vips = admitted.vips.map(({ address }) => address);
  for (const unmanaged of unmanagedOf(vips, links, [])) {
    const { address, interface: link } = unmanaged;
    const remedy = unmanagedRemedy(unmanaged, filesNaming(address));
    printLine(
      `warning: the VIP ${address} is already configured on ${link} outside Holdfast: ${remedy}`,
    );
  }
  if (request.role !== 'voter') return;
  for (const vip of admitted.vips) {
    const wanted = request.interface ?? vip.interface;
    const placement = placeVip(vip.address, links, {
      wanted,
      isRouted: vip.announce !== undefined,
    });
    if ('refused' in placement) {
      printLine(
        `warning: this host cannot hold ${vip.address}: ${placement.refused}; see --interface`,
      );
    } else if (placement.warning !== null) printLine(`warning: ${placement.warning}`);
  }
}

/** The source address that the kernel selects for the peer. */
export async function ownAddressTowards(
  peer: Endpoint,
  clock: Clock,
  withinMs = CONNECT_WITHIN_MS,
): Promise<string> {
  const target = { address: peer.host, port: peer.port };
  const outcome = await probeTcp(clock, target, withinMs, async (socket) => socket.localAddress);
  if (outcome.kind === 'timeout') throw unreachablePeer(peer, 'it does not answer');
  if (outcome.kind === 'error') {
    const { code } = outcome;
    throw isUnresolved(code) ? unresolvedPeer(peer, code) : unreachablePeer(peer, code);
  }
  if (!outcome.reply) throw unreachablePeer(peer, 'the connection broke');
  return outcome.reply;
}

function unresolvedPeer({ host }: Endpoint, code: string): OperatingError {
  return new OperatingError({
    code: 'peer-unresolved',
    message: `the name ${host} does not resolve here (${code})`,
    hint: 'give the member’s address, or put the name into DNS or /etc/hosts',
  });
}

function unreachablePeer(peer: Endpoint, why: string): OperatingError {
  const address = formatEndpoint(peer);
  return new OperatingError({
    code: 'peer-unreachable',
    message: `${address} cannot be reached (${why})`,
    hint: 'check that its agent is running and no firewall blocks it, or use another member',
  });
}
