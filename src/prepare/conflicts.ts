/**
 * Checks whether a host in `init --peers` already runs a cluster. If one does, this host must join
 * that cluster instead of creating another. An unreachable host is no error, because the other
 * hosts are usually set up later.
 */
import { connect } from 'node:tls';
import type { Clock } from '../base/clock.ts';
import { errorCode } from '../base/errors.ts';
import { type Endpoint, formatEndpoint } from '../config/endpoint.ts';
import { inspectNodeCertificate } from '../pki/inspect.ts';

/** How long to wait for a peer. A running member on the same site answers in milliseconds. */
const ANSWER_WITHIN_MS = 1500;

export interface Conflict {
  readonly peer: string;
  readonly clusterId: string;
}

/**
 * Whether a getaddrinfo(3) error says that the name does not exist, or that DNS did not respond.
 */
export function isUnresolved(code: string | undefined): boolean {
  return code === 'ENOTFOUND' || code?.startsWith('EAI_') === true;
}

/**
 * The first of `peers` that turns out to be a member of some cluster; null if none does.
 *
 * @param unresolved called for a name that does not resolve, which may be a typo
 */
export async function findConflict(
  peers: readonly Endpoint[],
  clock: Clock,
  unresolved: (host: string) => void = () => undefined,
): Promise<Conflict | null> {
  const answers = await Promise.all(peers.map((peer) => clusterAt(peer, clock, unresolved)));
  return answers.find((conflict) => conflict !== null) ?? null;
}

function clusterAt(
  peer: Endpoint,
  clock: Clock,
  unresolved: (host: string) => void,
): Promise<Conflict | null> {
  return new Promise((resolve) => {
    // No data is sent, so the certificate need not be verified. Only its name is read.
    const socket = connect({ host: peer.host, port: peer.port, rejectUnauthorized: false });
    const end = (conflict: Conflict | null) => {
      timer.cancel();
      socket.destroy();
      resolve(conflict);
    };
    const timer = clock.after(ANSWER_WITHIN_MS, () => end(null));
    socket.on('error', (error) => {
      if (isUnresolved(errorCode(error))) unresolved(peer.host);
      end(null);
    });
    socket.once('secureConnect', () => {
      const certificate = socket.getPeerX509Certificate();
      const node = certificate === undefined ? null : inspectNodeCertificate(certificate);
      end(node === null ? null : { peer: formatEndpoint(peer), clusterId: node.clusterId });
    });
  });
}
