/**
 * The client side of TLS between nodes. OpenSSL can neither require one particular key nor tolerate
 * a wrong clock. So its verification is disabled, and the caller verifies the server's chain before
 * sending any data.
 */
import type { X509Certificate } from 'node:crypto';
import type { Socket } from 'node:net';
import { connect, type SecureContext, type TLSSocket } from 'node:tls';
import type { Clock, Millis } from '../../base/clock.ts';
import type { PeerAddress } from '../../cluster/ports.ts';
import { inspectNodeCertificate, type TimeAlarm } from '../../pki/inspect.ts';
import type { NodeTls } from './material.ts';
import { judgeServer } from './peer-identity.ts';

/** Takes the server's chain, leaf first. Returns null, or the reason to reject it. */
export type JudgeServer = (chain: readonly X509Certificate[]) => Error | null;

/** TCP options with which the kernel probes an idle peer. */
export const KEEP_ALIVE_OPTIONS = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 2_000,
} as const;

/**
 * After an unanswered attempt, the next one first checks that the peer's host accepts a TCP
 * connection. This is the timeout of that check.
 */
export const PREFLIGHT_TIMEOUT_MS: Millis = 500;

export interface ExpectedMember {
  readonly tls: NodeTls;
  readonly clock: Clock;
  readonly peer: PeerAddress;
  /**
   * Called when the peer was accepted because it has the expected key, although its certificate is
   * expired or not yet valid.
   */
  readonly onTimeAlarm: TimeAlarm;
}

/** The server is a node, but not the expected member. */
export class OtherNodeError extends Error {}

/** Accepts only the expected member. */
export function judgeMember({ tls, clock, peer, onTimeAlarm }: ExpectedMember): JudgeServer {
  return ([leaf]) => {
    const { clusterId, authorities } = tls;
    const trust = { clusterId, authorities, wallNowMs: clock.wallNow() };
    const expected = { nodeId: peer.id, publicKeyHash: peer.publicKeyHash };
    const judged = judgeServer(leaf, trust, expected);
    if (!judged.ok) {
      // Report `OtherNodeError` only if the server has a node certificate. A server without one may
      // be a host that is still joining, and that will soon be the expected member.
      const isNode = leaf !== undefined && inspectNodeCertificate(leaf) !== null;
      return isNode ? new OtherNodeError(judged.reason) : new Error(judged.reason);
    }
    if (judged.time !== 'valid') onTimeAlarm(peer.id, judged.time, judged.certificate);
    return null;
  };
}

/** Starts a handshake on an established connection. */
export function beginTls(
  socket: Socket,
  secureContext: SecureContext,
  protocols: readonly string[],
): TLSSocket {
  return connect({
    socket,
    secureContext,
    minVersion: 'TLSv1.3',
    ALPNProtocols: [...protocols],
    // OpenSSL's checks of the host name and validity period are off. The caller instead checks the
    // server's key, cluster ID and node ID.
    rejectUnauthorized: false,
    checkServerIdentity: () => undefined,
  });
}

/** At most this many certificates of a chain are read. */
const MAX_CHAIN = 8;

export function chainOf(socket: TLSSocket): readonly X509Certificate[] {
  const chain: X509Certificate[] = [];
  let next = socket.getPeerX509Certificate();
  while (next !== undefined && chain.length < MAX_CHAIN) {
    chain.push(next);
    const issuer: X509Certificate | undefined = next.issuerCertificate;
    next = issuer?.fingerprint256 === next.fingerprint256 ? undefined : issuer;
  }
  return chain;
}
