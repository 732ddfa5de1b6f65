/**
 * Proxies one client connection to an API server, without changing the bytes. The client's data is
 * kept until a server responds. If a server times out or closes the connection instead, the data is
 * sent again to the next server. That is done only if the data is a TLS ClientHello, which has no
 * side effects and so is safe to repeat.
 */
import { connect, type Socket } from 'node:net';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import type { KnownServer, ServerPool } from './server-pool.ts';

/**
 * How long to wait for a server to accept the connection. On a LAN, a live server does so within a
 * millisecond.
 */
const CONNECT_MS: Millis = 1_000;
/**
 * How long to wait for a server's first bytes before trying the next server. It is generous,
 * because a busy server is slow to handshake. The last server to be tried has no time limit,
 * because there is no other left.
 */
const GREET_MS: Millis = 3_000;
/** The most client data that is kept for a replay. A ClientHello is much smaller. */
const MAX_HELD_BYTES = 16 * 1024;
/** First byte of a TLS record that carries a handshake (RFC 8446 5.1). */
const TLS_HANDSHAKE = 0x16;

export const KEEP_ALIVE_OPTIONS = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: 10_000,
} as const;

export interface ConnectionDeps {
  readonly clock: Clock;
  readonly pool: ServerPool;
  /** Sets the TCP timeouts that detect a dead peer. */
  readonly tune: (socket: Socket) => void;
  /** Called when a server did not accept a connection, or did not respond on it. */
  readonly onFailure: (server: KnownServer) => void;
}

/**
 * Connects `client`, which must be paused, to the first server that responds. Resolves with false
 * if none does.
 */
export async function lead(client: Socket, deps: ConnectionDeps): Promise<boolean> {
  const candidates = deps.pool.candidates();
  const held: Buffer[] = [];
  let isGone = false;
  client.on('error', () => undefined);
  client.once('close', () => {
    isGone = true;
  });
  for (const [at, server] of candidates.entries()) {
    const isLast = at === candidates.length - 1;
    if (await new Attempt({ ...deps, client, server, held, isLast }).outcome) return true;
    if (isGone) return true;
    deps.onFailure(server);
  }
  client.resetAndDestroy();
  return false;
}

interface AttemptDeps extends ConnectionDeps {
  readonly client: Socket;
  readonly server: KnownServer;
  /** The data received from the client so far. */
  readonly held: Buffer[];
  readonly isLast: boolean;
}

class Attempt {
  /**
   * Resolves with true if this attempt has dealt with the client, and with false if the next server
   * must be tried.
   */
  readonly outcome: Promise<boolean>;
  readonly #deps: AttemptDeps;
  readonly #upstream: Socket;
  #settle: (isServed: boolean) => void = () => undefined;
  #timer: Timer;
  #isSettled = false;

  constructor(deps: AttemptDeps) {
    const { clock, client, server, pool } = deps;
    this.#deps = deps;
    pool.use(server);
    this.outcome = new Promise((resolve) => {
      this.#settle = resolve;
    });
    const { address: host, port } = server;
    this.#upstream = connect({ host, port, allowHalfOpen: true, ...KEEP_ALIVE_OPTIONS });
    this.#timer = clock.after(CONNECT_MS, this.#fail);
    this.#upstream.once('connect', this.#connected).on('error', this.#fail);
    this.#upstream.once('close', () => server.open--);
    client.once('close', this.#fail);
  }

  readonly #connected = (): void => {
    const { client, held, tune } = this.#deps;
    this.#timer.cancel();
    tune(this.#upstream);
    for (const part of held) this.#upstream.write(part);
    if (held.length > 0) this.#awaitGreeting();
    this.#upstream.once('data', this.#answered).once('end', this.#ended);
    client.on('data', this.#heard).once('end', this.#join).resume();
  };

  readonly #heard = (part: Buffer): void => {
    const { held } = this.#deps;
    if (held.length === 0) this.#awaitGreeting();
    held.push(part);
    this.#upstream.write(part);
    const bytes = held.reduce((sum, { length }) => sum + length, 0);
    if (held[0]?.[0] !== TLS_HANDSHAKE || bytes > MAX_HELD_BYTES) this.#join();
  };

  #awaitGreeting(): void {
    if (!this.#deps.isLast) this.#timer = this.#deps.clock.after(GREET_MS, this.#fail);
  }

  readonly #answered = (first: Buffer): void => {
    this.#deps.client.write(first);
    this.#join();
  };

  /**
   * The server has closed the connection without sending anything. If the client has sent data,
   * that is a failure, and the next server is tried. If the client has sent nothing yet, the close
   * is passed on to it.
   */
  readonly #ended = (): void => {
    if (this.#deps.held.length > 0) this.#fail();
    else this.#join();
  };

  readonly #fail = (): void => {
    if (this.#isSettled) return;
    this.#leave();
    this.#deps.client.pause();
    this.#upstream.destroy();
    this.#settle(false);
  };

  /** Commits to this server, and pipes the two sockets together. */
  readonly #join = (): void => {
    if (this.#isSettled) return;
    this.#leave();
    const { client, server } = this.#deps;
    const upstream = this.#upstream;
    server.failed = false;
    const reset = (): void => {
      // A socket that is already being shut down cannot send a reset, so it is only destroyed.
      if (client.writableEnded) client.destroy();
      else client.resetAndDestroy();
    };
    server.established.add(reset);
    client.once('close', () => server.established.delete(reset));
    // If either side has already ended its stream, pass that on by hand. `pipe` does not propagate
    // an end that occurred before it was called.
    if (client.readableEnded) upstream.end();
    else client.pipe(upstream);
    if (upstream.readableEnded) client.end();
    else upstream.pipe(client);
    upstream.on('error', () => client.resetAndDestroy());
    client.on('error', () => upstream.resetAndDestroy());
    // If the client's socket closes before both directions to the server have been shut down in
    // order, destroy the connection to the server.
    client.once('close', () => {
      if (!upstream.writableEnded || !upstream.readableEnded) upstream.destroy();
    });
    this.#settle(true);
  };

  #leave(): void {
    const { client } = this.#deps;
    this.#isSettled = true;
    this.#timer.cancel();
    client.off('data', this.#heard).off('end', this.#join).off('close', this.#fail);
    this.#upstream.off('data', this.#answered).off('end', this.#ended);
  }
}
