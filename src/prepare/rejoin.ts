/**
 * Lets a voter that was removed while offline join again, with the key that `holdfast bootstrap`
 * has stored. The running agent writes its peers into a file (`rejoinMark`) and exits. When the
 * agent is restarted, it finds that file and joins. The host's keys and settings are not deleted,
 * so an interrupted attempt can be repeated.
 */
import { existsSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { type Millis, sleep } from '../base/clock.ts';
import { OperatingError } from '../base/errors.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { DEFAULT_GRPC_PORT, type Endpoint, parseEndpoint } from '../config/endpoint.ts';
import { rejoinMark } from '../config/paths.ts';
import { execCommand } from '../linux/process/exec.ts';
import { lockNamespace } from '../linux/process/netns-lock.ts';
import { readBootstrapKey } from '../pki/bootstrap-key.ts';
import { writeWhole } from '../pki/files.ts';
import { callPeer } from '../rpc/bootstrap/client.ts';
import type { Deps } from './init.ts';
import { joinHost } from './join.ts';
import { leftMark } from './node-dir.ts';

const RETRY_MS: Millis = 5_000;

/**
 * Waits until one of `peers` has a quorum, and writes the file that makes the next agent join.
 * Returns false instead if this host has no bootstrap key, if it has left with `holdfast leave`, or
 * if another member has taken its name or address.
 */
export async function prepareRejoin(
  config: AgentConfig,
  peers: readonly string[],
  { paths, clock }: Deps,
): Promise<boolean> {
  for (; ; await sleep(clock, RETRY_MS)) {
    const key = await readBootstrapKey(paths.pki);
    if (key === null || existsSync(leftMark(paths))) return false;
    for (const peer of endpointsOf(peers)) {
      const reply = await callPeer(peer, 'probe', key, clock);
      if (reply.kind !== 'member' || !reply.quorum || reply.clusterId !== config.cluster.id)
        continue;
      const isReplaced = reply.members.some(
        ({ name, address }) => name === config.node.name || address === config.advertise,
      );
      if (!isReplaced) writeWhole(rejoinMark(paths), peers.join('\n'));
      return !isReplaced;
    }
  }
}

/**
 * Joins under a new ID, then executes `command`. After a failure it waits before it throws, so that
 * the agent is not restarted in a tight loop.
 */
export async function rejoin(
  config: AgentConfig,
  deps: Deps,
  command: readonly string[],
): Promise<never> {
  const { clock } = deps;
  const { node, cluster, role, advertise, ...settings } = config;
  const lock = await lockNamespace();
  try {
    const invitation = await requestToken(config, deps);
    const self = { name: node.name, role, advertise: parseEndpoint(advertise, DEFAULT_GRPC_PORT) };
    const flags = { interface: settings.interface, httpListen: null, replace: null };
    await joinHost({ ...invitation, ...self, ...flags, settings, replacesLog: true }, deps);
    deps.printLine(`${node.name} has rejoined ${cluster.name}`);
  } catch (error) {
    await sleep(clock, RETRY_MS);
    throw error;
  } finally {
    lock.release();
  }
  return execCommand(command);
}

async function requestToken(
  { cluster }: AgentConfig,
  { paths, clock }: Deps,
): Promise<{ readonly peer: Endpoint; readonly token: string; readonly caHash: string }> {
  const key = await readBootstrapKey(paths.pki);
  const peers = (await readFile(rejoinMark(paths), 'utf8')).split('\n');
  for (const peer of endpointsOf(peers)) {
    if (key === null) break;
    const state = await callPeer(peer, 'probe', key, clock);
    if (state.kind !== 'member' || state.clusterId !== cluster.id) continue;
    const reply = await callPeer(peer, 'token', key, clock);
    if (reply.kind === 'token') return { peer, token: reply.token, caHash: reply.caHash };
  }
  throw new OperatingError({
    code: 'peer-unreachable',
    message: `this member was removed, and none of ${peers.join(', ')} issued a join token`,
    hint: 'start the agent again once they have a quorum, or run `holdfast reset --yes` and join',
  });
}

function endpointsOf(addresses: readonly string[]): Endpoint[] {
  return addresses.flatMap((address) => parseEndpoint(address, DEFAULT_GRPC_PORT) ?? []);
}
