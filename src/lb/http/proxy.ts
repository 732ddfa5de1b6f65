/**
 * The HTTP proxy: terminates TLS, and forwards each request with headers that identify the client.
 * Protocol upgrades (such as exec and port-forward over SPDY or WebSocket) become raw tunnels,
 * because `ws()` of http-proxy-3 supports only WebSocket. Requests in progress have no timeout: a
 * watch may be idle for an hour.
 */

import * as http from 'node:http';
import * as https from 'node:https';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { createSecureContext, TLSSocket } from 'node:tls';
import { createProxyServer, type ServerOptions } from 'http-proxy-3';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { describeError, errorCode } from '../../base/errors.ts';
import { plainAddress } from '../../base/ip.ts';
import type { Logger } from '../../base/log.ts';
import { type SourceCheck, sourceCheck } from '../allowed-sources.ts';
import { trustReader } from '../health/tls-trust.ts';
import type { HttpOptions, IdleLimit } from '../ports.ts';
import { NO_COUNTERS, type ProxyPlan } from '../tcp/messages.ts';
import type { Fd } from '../tcp/sockets.ts';
import type { FrontendProxy, ProxyEvents } from '../worker/proxy.ts';
import { HttpClient } from './client.ts';
import { forwardedHeaders, requestHead } from './headers.ts';
import { Silence } from './silence.ts';
import { NoBackendError, Upstreams } from './upstreams.ts';

export interface HttpProxyDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly options: HttpOptions;
  readonly readFile: (path: string) => Promise<string>;
  /**
   * Reads a file synchronously. The certificate is read this way, because the listener cannot be
   * opened without it.
   */
  readonly readFileNow: (path: string) => string;
  /** The client limit of this proxy. Further clients are rejected. */
  readonly maxClients: number;
  /** Applies the common TCP options to a connected socket. */
  readonly tune: (socket: Socket) => void;
}

/** A changed certificate takes effect within this time. */
const CERTIFICATE_REREAD_MS: Millis = 10_000;
/** The timeout for TLS handshakes and request headers. */
const GREETING_MS: Millis = 10_000;
const BACKLOG = 4_096;

/**
 * The options of http-proxy-3. The target is a placeholder, because each client's `http.Agent`
 * (client.ts) connects to the selected backend itself.
 */
const ONWARD: ServerOptions = {
  target: { protocol: 'http:', host: 'backend', port: 80 },
  prependPath: false,
  toProxy: true,
};

export class HttpProxy implements FrontendProxy {
  readonly #events: ProxyEvents;
  readonly #deps: HttpProxyDeps;
  readonly #upstreams: Upstreams;
  readonly #onward = createProxyServer(ONWARD);
  /** By remote address and port. */
  readonly #clients = new Map<string, HttpClient>();
  readonly #silence: Silence;
  readonly #retried = new WeakSet<http.IncomingMessage>();
  readonly #requests = new WeakMap<http.IncomingMessage, http.ClientRequest>();
  #server: http.Server | null = null;
  #certificate: { readonly cert: string; readonly key: string } | null = null;
  #reread: Timer | null = null;
  #allows: SourceCheck | null = null;
  readonly #counters = { ...NO_COUNTERS };

  constructor(events: ProxyEvents, deps: HttpProxyDeps) {
    const { clock, options, readFile, tune } = deps;
    const { backendTls } = options;
    this.#events = events;
    this.#deps = deps;
    this.#silence = new Silence(clock);
    this.#upstreams = new Upstreams({
      clock,
      tune,
      tls: backendTls && {
        serverName: backendTls.serverName,
        trust: trustReader(backendTls, { clock, readFile }),
      },
      onFailed: (backend, failure) => {
        const { kind, reason } = failure;
        if (kind === 'local') deps.log.warn('lb.cannot-connect', { backend, reason });
        this.#counters.connectFailures++;
        this.#notify();
        events.failed(backend, failure);
      },
      onCount: () => this.#notify(),
    });
    this.#onward.on('proxyReq', (onward, request) => void this.#requests.set(request, onward));
    this.#onward.on('proxyRes', (answer, request) => {
      // If the backend's response breaks off, the client's connection is destroyed, so that the
      // client does not take the response for complete.
      answer.once('close', () => {
        if (!answer.complete) request.socket.destroy();
      });
    });
  }

  plan(plan: ProxyPlan): void {
    this.#upstreams.plan(plan);
    this.#allows = sourceCheck(plan.allowedSources);
  }

  checkReady(): void {
    const { tls } = this.#deps.options;
    if (tls !== null) createSecureContext(this.#read(tls));
  }

  /** @throws if the certificate cannot be read */
  open(listener: Fd): void {
    this.shut();
    const server = this.#newServer();
    this.#server = server;
    server.maxConnections = this.#deps.maxClients;
    server.on('connection', (socket: Socket) => {
      if (this.#allows?.(socket.remoteAddress ?? '') === false) socket.destroy();
      else this.#arrived(socket);
    });
    server.on('drop', () => {
      this.#counters.overLimit++;
      this.#notify();
    });
    server.on('request', (request, response) => this.#pass(request, response));
    server.on('upgrade', (request, socket, head) => void this.#upgrade(request, socket, head));
    server.on('error', (error) =>
      this.#deps.log.warn('lb.http-failed', { reason: describeError(error) }),
    );
    server.listen({ fd: listener, backlog: BACKLOG });
  }

  shut(): void {
    this.#reread?.cancel();
    this.#reread = null;
    this.#server?.close();
    this.#server = null;
  }

  resetClients(): void {
    for (const client of [...this.#clients.values()]) client.reset();
  }

  resetBackend(backend: string): void {
    for (const client of [...this.#clients.values()]) {
      if (client.isServedBy(backend)) client.reset();
    }
  }

  async endIdle(backend: string, { connections, silentMs }: IdleLimit): Promise<number> {
    const idle = [...this.#clients.values()]
      .filter((client) => client.isServedBy(backend))
      .map((client) => ({ client, ms: this.#silence.of(client) }))
      .filter(({ ms }) => ms >= silentMs);
    const longest = idle.sort((one, other) => other.ms - one.ms).slice(0, connections);
    for (const { client } of longest) client.reset();
    return longest.length;
  }

  leave(): void {
    this.shut();
    this.#notify();
  }

  #newServer(): http.Server {
    const common: http.ServerOptions = {
      keepAlive: true,
      noDelay: true,
      keepAliveInitialDelay: 20_000,
      // Idle connections and long requests have no timeout.
      keepAliveTimeout: 0,
      requestTimeout: 0,
      headersTimeout: GREETING_MS,
    };
    const { tls } = this.#deps.options;
    if (tls === null) return http.createServer(common);
    this.#certificate = this.#read(tls);
    const server = https.createServer({
      ...common,
      ...this.#certificate,
      ALPNProtocols: ['http/1.1'],
      handshakeTimeout: GREETING_MS,
      // As with a plain HTTP server, upgraded connections may be half-closed.
      allowHalfOpen: true,
    });
    server.on('secureConnection', (socket) => this.#clientOf(socket)?.secure(socket));
    server.on('tlsClientError', (_error, socket) => void socket.destroy());
    this.#rereadLater(server);
    return server;
  }

  #read({ certFile, keyFile }: NonNullable<HttpOptions['tls']>): {
    readonly cert: string;
    readonly key: string;
  } {
    const { readFileNow } = this.#deps;
    return { cert: readFileNow(certFile), key: readFileNow(keyFile) };
  }

  #rereadLater(server: https.Server): void {
    this.#reread = this.#deps.clock.after(CERTIFICATE_REREAD_MS, () => {
      this.#rereadLater(server);
      const { tls } = this.#deps.options;
      if (tls === null) return;
      try {
        const fresh = this.#read(tls);
        const { cert, key } = this.#certificate ?? {};
        if (fresh.cert === cert && fresh.key === key) return;
        server.setSecureContext(fresh);
        this.#certificate = fresh;
        this.#deps.log.info('lb.certificate-renewed', { certFile: tls.certFile });
      } catch (error) {
        // Keep the current certificate: perhaps only one of the files has been replaced so far.
        this.#deps.log.warn('lb.certificate-kept', { reason: describeError(error) });
      }
    });
  }

  #arrived(socket: Socket): void {
    this.#counters.accepted++;
    const address = plainAddress(socket.remoteAddress ?? '');
    const client = new HttpClient(socket, address, this.#upstreams);
    const end = endOf(socket);
    this.#clients.set(end, client);
    socket.on('error', () => undefined);
    socket.once('close', () => {
      if (this.#clients.get(end) === client) this.#clients.delete(end);
      this.#notify();
    });
    this.#notify();
  }

  /** The client of a request's socket, plain or TLS. */
  #clientOf(socket: Socket): HttpClient | undefined {
    return this.#clients.get(endOf(socket));
  }

  #pass(request: http.IncomingMessage, response: http.ServerResponse): void {
    const client = this.#clientOf(request.socket);
    if (client === undefined) {
      request.socket.destroy();
      return;
    }
    const { address } = client;
    const encrypted = request.socket instanceof TLSSocket;
    Object.assign(request.headers, forwardedHeaders(request, { address, encrypted }));
    this.#send(client, request, response);
  }

  #send(client: HttpClient, request: http.IncomingMessage, response: http.ServerResponse): void {
    this.#onward.web(request, response, { agent: client.agent }, (error) =>
      this.#failed(client, request, response, error),
    );
  }

  #failed(
    client: HttpClient,
    request: http.IncomingMessage,
    response: http.ServerResponse,
    error: Error,
  ): void {
    if (response.headersSent || request.socket.destroyed) {
      request.socket.destroy();
      return;
    }
    // A backend may close a keep-alive connection just as the next request is sent on it. Such a
    // request is retried once, if repeating it is safe.
    const wasStale = this.#requests.get(request)?.reusedSocket === true;
    if (wasStale && isRepeatable(request) && !this.#retried.has(request)) {
      this.#retried.add(request);
      this.#send(client, request, response);
      return;
    }
    const isUnserved = error instanceof NoBackendError;
    if (isUnserved) {
      this.#counters.unserved++;
      this.#notify();
    }
    const reason = isUnserved ? error.message : (errorCode(error) ?? error.message);
    response.writeHead(isUnserved ? 503 : 502, {
      'content-type': 'text/plain',
      connection: 'close',
    });
    response.end(`${reason}\n`);
  }

  /** Turns the connection into a raw tunnel. */
  async #upgrade(request: http.IncomingMessage, socket: Duplex, head: Buffer): Promise<void> {
    const client = this.#clientOf(request.socket);
    socket.on('error', () => socket.destroy());
    if (client === undefined) {
      socket.destroy();
      return;
    }
    try {
      const upstream = await client.connect(true);
      const encrypted = request.socket instanceof TLSSocket;
      upstream.write(requestHead(request, { address: client.address, encrypted }));
      if (head.length > 0) upstream.write(head);
      socket.pipe(upstream).pipe(socket);
      upstream.once('close', (isFailure: boolean) => {
        if (isFailure) socket.destroy();
        else request.socket.destroySoon();
      });
    } catch (error) {
      this.#counters.unserved++;
      this.#notify();
      const body = `${describeError(error)}\n`;
      socket.end(
        `HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain\r\nconnection: close\r\n` +
          `content-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`,
      );
    }
  }

  #notify(): void {
    this.#events.counted({
      clients: this.#clients.size,
      counters: { ...this.#counters },
      backends: this.#upstreams.loads(),
    });
  }
}

/** Safe to retry: it has no side effects, and no body that was already consumed. */
function isRepeatable({ method, headers }: http.IncomingMessage): boolean {
  const hasBody = headers['content-length'] !== undefined || 'transfer-encoding' in headers;
  return (method === 'GET' || method === 'HEAD') && !hasBody;
}

function endOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
}
