/**
 * gRPC channels over our own TLS. grpc-js leaves server verification to OpenSSL, which can neither
 * require one particular key nor tolerate a wrong clock. So the handshake is made here, and a
 * callback verifies the certificate.
 *
 * grpc-js has no connect timeout, and connecting to a powered-off host hangs for two minutes. So
 * after an unanswered attempt, the caller can ask for a preflight: a bare TCP connection with a
 * short timeout, which must succeed before grpc-js starts.
 */
import { type Socket, connect as tcpConnect } from 'node:net';
import type { SecureContext, TLSSocket } from 'node:tls';
import { CallCredentials, ChannelCredentials } from '@grpc/grpc-js';
import type { Clock, Millis } from '../../base/clock.ts';
import type { HostPort } from '../address.ts';
import { beginTls, chainOf, type JudgeServer, KEEP_ALIVE_OPTIONS } from './client.ts';

type SecureConnector = ReturnType<ChannelCredentials['_createSecureConnector']>;

export interface TlsChannelOptions {
  /** Called at each handshake, so that a renewed certificate is used. */
  readonly context: () => SecureContext;
  readonly judge: JudgeServer;
  readonly tune?: (socket: Socket) => void;
  /**
   * If set, a bare TCP connection to `at` must succeed within `timeoutMs` before grpc-js connects.
   */
  readonly preflight: {
    readonly at: HostPort;
    readonly timeoutMs: Millis;
    readonly clock: Clock;
  } | null;
}

/**
 * The credentials of one gRPC channel. Channels must not share an instance, because {@link abandon}
 * closes every socket that was opened with it.
 */
export class TlsChannelCredentials extends ChannelCredentials {
  readonly #options: TlsChannelOptions;
  readonly #sockets = new Set<Socket>();
  #abandoned = false;
  #refusal: Error | null = null;
  #hasReached = false;

  constructor(options: TlsChannelOptions) {
    super();
    this.#options = options;
  }

  /**
   * The error with which we rejected the server's certificate, or null. It is kept here because
   * grpc-js passes on only the error's text.
   */
  get refusal(): Error | null {
    return this.#refusal;
  }

  /** Whether the TCP connection was established, regardless of the handshake. */
  get hasReached(): boolean {
    return this.#hasReached;
  }

  /** Destroys all open and pending sockets immediately. */
  abandon(): void {
    this.#abandoned = true;
    for (const socket of this.#sockets) socket.destroy();
  }

  override _isSecure(): boolean {
    return true;
  }

  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(
    ...args: Parameters<ChannelCredentials['_createSecureConnector']>
  ): SecureConnector {
    const calls = args[2] ?? CallCredentials.createEmpty();
    return {
      waitForReady: () => this.#preflight(),
      connect: async (socket) => ({ socket: await this.#handshake(socket), secure: true }),
      getCallCredentials: () => calls,
      destroy: () => undefined,
    };
  }

  #preflight(): Promise<void> {
    const { preflight } = this.#options;
    if (preflight === null) return Promise.resolve();
    return new Promise((resolve, reject) => {
      const socket = this.#track(tcpConnect(preflight.at));
      const timer = preflight.clock.after(preflight.timeoutMs, () => {
        socket.destroy(new Error('no answer'));
      });
      socket.once('connect', () => {
        resolve();
        socket.destroy();
      });
      socket.once('error', reject);
      socket.once('close', () => {
        timer.cancel();
        reject(new Error('closed while connecting'));
      });
    });
  }

  #handshake(socket: Socket): Promise<TLSSocket> {
    this.#hasReached = true;
    return new Promise((resolve, reject) => {
      this.#track(socket);
      if (this.#abandoned) {
        socket.destroy();
        reject(new Error('abandoned'));
        return;
      }
      // Use TCP keepalive, because gRPC pings would wake an idle process.
      socket.setKeepAlive(KEEP_ALIVE_OPTIONS.keepAlive, KEEP_ALIVE_OPTIONS.keepAliveInitialDelay);
      this.#options.tune?.(socket);
      const secure = beginTls(socket, this.#options.context(), ['h2']);
      this.#track(secure);
      secure.once('secureConnect', () => {
        this.#refusal = this.#options.judge(chainOf(secure));
        if (this.#refusal === null) resolve(secure);
        else secure.destroy(this.#refusal);
      });
      secure.on('error', reject);
      secure.once('close', () => reject(new Error('closed during the handshake')));
    });
  }

  #track(socket: Socket): Socket {
    this.#sockets.add(socket);
    // Other listeners report the socket's errors. This empty listener remains after those have been
    // removed, because an error without any listener would crash the process.
    socket.on('error', () => undefined);
    socket.once('close', () => this.#sockets.delete(socket));
    return socket;
  }
}
