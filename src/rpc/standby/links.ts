/**
 * The connections of the standby thread, which sends and answers heartbeats while the main thread
 * is stalled. There is one connection to each other voter, and one from each. They use mutual TLS,
 * and accept only the key that the cluster has recorded for the peer. They are opened in advance,
 * because only the main thread can accept a connection, and it cannot once it has stalled.
 */
import type { Socket } from 'node:net';
import { createServer, type Server, type TLSSocket } from 'node:tls';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import type { Prng } from '../../base/prng.ts';
import type { PeerAddress } from '../../cluster/ports.ts';
import type { StandbyMessage } from '../../cluster/standby/renewer.ts';
import type { NodeId } from '../../raft/types.ts';
import { parseHostPort } from '../address.ts';
import { MAX_CONTROL_BYTES } from '../limits.ts';
import { dialPlain, plainProtocol, servePlain } from '../raft/plain-stream.ts';
import { StreamLink } from '../raft/stream-link.ts';
import { KEEP_ALIVE_OPTIONS } from '../tls/client.ts';
import type { NodeTls } from '../tls/material.ts';
import { judgeClient, type MembershipStatus } from '../tls/peer-identity.ts';
import { decodeStandby, encodeStandby, standbyPreamble } from './protocol.ts';

const MAX_HANDSHAKES = 32;
const HANDSHAKE_TIMEOUT_MS: Millis = 4_000;
const MAX_PENDING_MESSAGES = 32;

export interface StandbyLinksDeps {
  readonly tls: NodeTls;
  readonly clock: Clock;
  readonly random: Prng;
  readonly deliver: (message: StandbyMessage) => void;
  /** Reports the number of peers with both connections open, after each change. */
  readonly onChange: (connected: number) => void;
}

interface Peer {
  readonly address: PeerAddress;
  readonly link: StreamLink;
  inbound: TLSSocket | null;
}

export class StandbyLinks {
  readonly #deps: StandbyLinksDeps;
  readonly #server: Server;
  readonly #peers = new Map<NodeId, Peer>();
  /**
   * The timeouts of the handshakes in progress. The key is the remote address and port, which are
   * the same for a TLS socket and for the TCP socket beneath it.
   */
  readonly #handshakes = new Map<string, Timer>();

  constructor(deps: StandbyLinksDeps) {
    this.#deps = deps;
    // `#identify` verifies the client instead, by its recorded key, which OpenSSL cannot do.
    const judged = { requestCert: true, rejectUnauthorized: false, ALPNProtocols: [plainProtocol] };
    this.#server = createServer({ ...deps.tls.options, ...judged }, (socket) =>
      this.#admit(socket),
    );
    deps.tls.onUpdate((options) => this.#server.setSecureContext(options));
  }

  setPeers(peers: readonly PeerAddress[]): void {
    for (const [id, { address, link, inbound }] of this.#peers) {
      const next = peers.find((peer) => peer.id === id);
      if (next?.address === address.address && next.publicKeyHash === address.publicKeyHash)
        continue;
      this.#peers.delete(id);
      inbound?.destroy();
      void link.close();
    }
    for (const address of peers) {
      if (this.#peers.has(address.id) || parseHostPort(address.address) === null) continue;
      this.#peers.set(address.id, { address, link: this.#dial(address), inbound: null });
    }
    this.#report();
  }

  send(message: StandbyMessage): void {
    this.#peers.get(message.to)?.link.send(encodeStandby(message));
  }

  /** Takes a connection from the listener, which has already read its first byte, the preamble. */
  accept(socket: Socket): void {
    socket.on('error', () => undefined);
    const key = keyOf(socket);
    if (this.#handshakes.size >= MAX_HANDSHAKES || this.#handshakes.has(key)) {
      socket.destroy();
      return;
    }
    const timer = this.#deps.clock.after(HANDSHAKE_TIMEOUT_MS, () => socket.destroy());
    this.#handshakes.set(key, timer);
    socket.once('close', () => this.#endHandshake(key));
    socket.setNoDelay(KEEP_ALIVE_OPTIONS.noDelay);
    socket.write(standbyPreamble, () => this.#server.emit('connection', socket));
  }

  #endHandshake(key: string): void {
    this.#handshakes.get(key)?.cancel();
    this.#handshakes.delete(key);
  }

  #admit(socket: TLSSocket): void {
    this.#endHandshake(keyOf(socket));
    socket.on('error', () => undefined);
    const peer = this.#identify(socket);
    if (peer === undefined) {
      socket.destroy();
      return;
    }
    peer.inbound?.destroy();
    peer.inbound = socket;
    socket.once('close', () => this.#report());
    peer.link.nudge();
    this.#report();
    servePlain(socket, {
      onGreeting: () => undefined,
      onTooLong: () => undefined,
      onMessage: (bytes) => {
        const message = decodeStandby(bytes, peer.address.id, this.#deps.tls.nodeId);
        if (message === null) socket.destroy();
        else this.#deps.deliver(message);
      },
    });
  }

  #identify(socket: TLSSocket): Peer | undefined {
    const { tls, clock } = this.#deps;
    const certificate = socket.getPeerX509Certificate();
    if (certificate === undefined) return undefined;
    const { clusterId, authorities } = tls;
    const trust = { clusterId, authorities, wallNowMs: clock.wallNow() };
    const judged = judgeClient(certificate, trust, (id): MembershipStatus => {
      const publicKeyHash = this.#peers.get(id)?.address.publicKeyHash;
      if (publicKeyHash === undefined) return { kind: 'removed' };
      return { kind: 'member', publicKeyHash, role: 'voter' };
    });
    return judged.ok ? this.#peers.get(judged.peer.nodeId) : undefined;
  }

  /**
   * Opens the outbound connection to a peer. Connection failures, and certificates that seem
   * invalid because a clock is wrong, are not reported here. The main thread's connections to the
   * same peer already report both.
   */
  #dial(peer: PeerAddress): StreamLink {
    const { tls, clock, random } = this.#deps;
    const common = { tls, clock, peer, advertise: '', preamble: standbyPreamble };
    return new StreamLink({
      clock,
      random,
      dial: (events) => dialPlain({ ...common, ...events, onTimeAlarm: () => undefined }),
      maxPendingMessages: MAX_PENDING_MESSAGES,
      maxPendingBytes: MAX_CONTROL_BYTES,
      onOpen: () => this.#report(),
      onLost: () => this.#report(),
      onFailure: () => undefined,
    });
  }

  #report(): void {
    const isConnected = ({ link, inbound }: Peer): boolean =>
      link.open && inbound?.destroyed === false;
    this.#deps.onChange([...this.#peers.values()].filter(isConnected).length);
  }
}

function keyOf(socket: Socket): string {
  return `${socket.remoteAddress} ${socket.remotePort}`;
}
