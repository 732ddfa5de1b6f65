/**
 * A node's single TCP port, for members (with a certificate) and joiners (without). After the
 * handshake, each connection is dispatched to its service. Other connections are closed, counted,
 * and logged with a rate limit.
 */
import { type AddressInfo, createServer as createTcpServer, type Socket } from 'node:net';
import {
  createServer as createTlsServer,
  type TLSSocket,
  type Server as TlsServer,
} from 'node:tls';
import type { Clock, Millis } from '../base/clock.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import { inspectNodeCertificate } from '../pki/inspect.ts';
import { serversProtocol } from './discovery/protocol.ts';
import { plainProtocol, refuseWith } from './raft/plain-stream.ts';
import type { Refusals } from './refusals.ts';
import { standbyPreamble } from './standby/protocol.ts';
import { KEEP_ALIVE_OPTIONS } from './tls/client.ts';
import { type GateLimits, HandshakeGate } from './tls/handshake-gate.ts';
import type { NodeTls } from './tls/material.ts';
import { type Judgement, judgeClient, type MembershipLookup } from './tls/peer-identity.ts';

/**
 * How long a TLS handshake may take. A slow host needs seconds, but the timeout must not be much
 * longer than that. The rate limiter (`HandshakeGate`) lets one address start 5 handshakes per
 * second, and lets all non-members together have 32 in progress. With a long timeout, one client
 * that connects and sends nothing could fill all 32 places, and no other host could join.
 */
const HANDSHAKE_TIMEOUT_MS: Millis = 4_000;

/** Connections waiting for accept; the kernel caps it at net.core.somaxconn. */
const BACKLOG = 512;

/** The ALPN name of `bootstrap/protocol.ts`, which is loaded only when a client asks for it. */
export const bootstrapProtocol = 'holdfast-bootstrap/1';

export interface ListenerOptions {
  readonly host: string;
  readonly port: number;
  readonly tls: NodeTls;
  readonly clock: Clock;
  readonly gate: GateLimits;
  readonly refusals: Refusals;
  readonly membershipOf: MembershipLookup;
  /**
   * Confirms that this node is the leader. Only then is `membershipOf` sure to know every member
   * that has been admitted. Resolves with the leader's backers, which are the leader itself and the
   * members that currently cannot vote for another leader.
   */
  readonly confirmBackers?: (() => Promise<readonly string[]>) | undefined;
  readonly onMember: (socket: TLSSocket, judged: Extract<Judgement, { ok: true }>) => void;
  readonly onJoiner: (socket: TLSSocket) => void;
  /** Takes a connection from a worker that asks for the addresses of the API servers. */
  readonly onAsker: (socket: TLSSocket) => void;
  readonly onBootstrap?: (socket: TLSSocket) => void;
  /**
   * Takes a connection for the standby thread, which sends and answers heartbeats while the main
   * thread is stalled. That thread authenticates the connection itself.
   */
  readonly onStandby?: ((socket: Socket) => void) | undefined;
}

export interface Listener {
  readonly port: number;
  /** The members' source addresses, which are rate-limited separately from non-members. */
  setMemberAddresses(addresses: Iterable<string>): void;
  /** Stops accepting. Dispatched connections are closed by their handlers. */
  close(): Promise<void>;
}

/** @throws OperatingError `port-in-use`, `address-not-here`, `listen-failed` */
export async function openListener(options: ListenerOptions): Promise<Listener> {
  const gate = new HandshakeGate(options.gate, options.clock.now());
  const pending: Pending = new Map();
  const tls = tlsServer(options, pending);
  const open = new Set<Socket>();
  const tcp = createTcpServer(KEEP_ALIVE_OPTIONS, (socket) => {
    const { remoteAddress } = socket;
    // Closed before it was accepted, as is common in port scans.
    if (remoteAddress === undefined) {
      socket.destroy();
      return;
    }
    const entered = gate.enter(remoteAddress, options.clock.now());
    if (!entered.ok) {
      options.refusals.note(entered.reason, { from: remoteAddress });
      socket.destroy();
      return;
    }
    options.tls.tune(socket);
    open.add(socket);
    begin({ socket, done: entered.done, clock: options.clock, pending });
    socket.once('close', () => open.delete(socket));
    socket.on('error', () => undefined);
    const startHandshake = (): void => void tls.emit('connection', socket);
    if (gate.isMember(remoteAddress)) routeByFirstByte(socket, options, startHandshake);
    else startHandshake();
  });
  options.tls.onUpdate((material) => tls.setSecureContext(material));
  await new Promise<void>((resolve, reject) => {
    tcp.once('error', (error) => reject(listenError(error, options)));
    tcp.listen({ host: options.host, port: options.port, backlog: BACKLOG }, () => resolve());
  });
  tcp.on('error', () => options.refusals.note('accept-failed'));
  return {
    port: (tcp.address() as AddressInfo).port,
    setMemberAddresses: (addresses) => gate.setMembers(addresses),
    close: () =>
      new Promise((resolve) => {
        tcp.close(() => resolve());
        for (const socket of open) socket.destroy();
      }),
  };
}

function routeByFirstByte(
  socket: Socket,
  options: ListenerOptions,
  startHandshake: () => void,
): void {
  const hungUp = (): void => options.refusals.count('hung-up');
  socket.once('close', hungUp).once('data', (chunk: Buffer) => {
    socket.off('close', hungUp).pause();
    if (options.onStandby !== undefined && chunk.equals(standbyPreamble)) options.onStandby(socket);
    else {
      socket.unshift(chunk);
      startHandshake();
    }
  });
}

/** The callbacks of pending handshakes, by remote address and port. */
type Pending = Map<string, { readonly succeed: () => void; readonly fail: () => void }>;

function begin(handshake: {
  readonly socket: Socket;
  readonly done: () => void;
  readonly clock: Clock;
  readonly pending: Pending;
}): void {
  const { socket, pending } = handshake;
  const key = keyOf(socket);
  const succeed = (): void => {
    timer.cancel();
    handshake.done();
    if (pending.get(key)?.succeed === succeed) pending.delete(key);
  };
  // We hand connections to the TLS server ourselves, and the server does not close such a
  // connection when its handshake times out. So this timer closes it.
  const timer = handshake.clock.after(HANDSHAKE_TIMEOUT_MS, () => socket.destroy());
  pending.set(key, { succeed, fail: () => socket.destroy() });
  socket.once('close', succeed);
}

function tlsServer(options: ListenerOptions, pending: Pending): TlsServer {
  const server = createTlsServer(
    {
      ...options.tls.options,
      requestCert: true,
      // OpenSSL's verification is off, and `admit` verifies the client instead. Joiners have no
      // certificate, and OpenSSL cannot check that a member has the key that the cluster has
      // recorded for it.
      rejectUnauthorized: false,
      ALPNProtocols: [plainProtocol, 'h2', serversProtocol, bootstrapProtocol],
      handshakeTimeout: HANDSHAKE_TIMEOUT_MS,
    },
    (socket) => {
      pending.get(keyOf(socket))?.succeed();
      socket.on('error', () => undefined);
      const refusal = admit(socket, options);
      if (refusal === null) return;
      options.refusals.note(refusal, { from: socket.remoteAddress });
      const isPlain = socket.alpnProtocol === plainProtocol;
      if (isPlain && refusal === 'removed-member') refuseWith('removed', socket, options.clock);
      else if (isPlain && refusal === 'not-a-member') void refuseUnknown(socket, options);
      else socket.destroy();
    },
  );
  server.on('tlsClientError', (error: Error, socket: TLSSocket) => {
    const why = errorCode(error) ?? error.message;
    // A port check closes the connection before the handshake, and so does a peer that only tests
    // whether this host is reachable. Both are harmless, so they are counted but not logged.
    if (why === 'ECONNRESET') options.refusals.count('hung-up');
    else options.refusals.note('handshake-failed', { from: socket.remoteAddress, why });
    pending.get(keyOf(socket))?.fail();
  });
  return server;
}

/**
 * Refuses a client whose certificate the cluster's CA has signed, but which this node's state does
 * not list as a member. Either this node's state is out of date, or the voters were rolled back to
 * a time before the client joined. Only a leader that a quorum has confirmed can rule out that its
 * own state is out of date. So only such a leader tells the client that it is unknown, and any
 * other node just closes the connection.
 */
async function refuseUnknown(socket: TLSSocket, options: ListenerOptions): Promise<void> {
  const certificate = socket.getPeerX509Certificate();
  const nodeId = certificate && inspectNodeCertificate(certificate)?.nodeId;
  const backers = await options.confirmBackers?.().catch(() => undefined);
  const isUnknown = nodeId !== undefined && options.membershipOf(nodeId).kind === 'unknown';
  if (backers && isUnknown) refuseWith('unknown', socket, options.clock, backers);
  else socket.destroy();
}

/** Dispatches the connection, or returns the reason for rejecting it. */
function admit(socket: TLSSocket, options: ListenerOptions): string | null {
  if (socket.alpnProtocol === serversProtocol) {
    options.onAsker(socket);
    return null;
  }
  if (socket.alpnProtocol === bootstrapProtocol && options.onBootstrap !== undefined) {
    options.onBootstrap(socket);
    return null;
  }
  const isPlain = socket.alpnProtocol === plainProtocol;
  if (!isPlain && socket.alpnProtocol !== 'h2') return 'no-http2';
  const certificate = socket.getPeerX509Certificate();
  if (certificate === undefined) {
    if (isPlain) return 'no-certificate';
    options.onJoiner(socket);
    return null;
  }
  const judged = judgeClient(
    certificate,
    {
      clusterId: options.tls.clusterId,
      authorities: options.tls.authorities,
      wallNowMs: options.clock.wallNow(),
    },
    options.membershipOf,
  );
  if (!judged.ok) return judged.reason;
  options.onMember(socket, judged);
  return null;
}

function keyOf(socket: Socket): string {
  return `${socket.remoteAddress} ${socket.remotePort}`;
}

function listenError(error: Error, options: ListenerOptions): OperatingError {
  const code = errorCode(error);
  const where = `${options.host}:${options.port}`;
  if (code === 'EADDRINUSE') {
    return new OperatingError({
      code: 'port-in-use',
      message: `${where} is in use by another process`,
      hint: `find it with \`ss -ltnp sport = :${options.port}\`, or choose another port`,
      cause: error,
    });
  }
  if (code === 'EADDRNOTAVAIL') {
    return new OperatingError({
      code: 'address-not-here',
      message: `cannot listen on ${where}: no interface of this host has that address`,
      hint: 'correct `listen` in agent.yaml, or configure the address',
      cause: error,
    });
  }
  return new OperatingError({
    code: 'listen-failed',
    message: `cannot listen on ${where} (${code ?? error.message})`,
    cause: error,
  });
}
