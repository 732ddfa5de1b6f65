/**
 * The backend connections of one HTTP proxy. The scheduler selects a backend; on failure the others
 * are tried, each once. A client never waits for a backend that is known to be dead.
 */
import { connect, type Socket } from 'node:net';
import { connect as connectTls } from 'node:tls';
import { defined } from '../../base/assert.ts';
import { afterReading, type Clock, type Millis } from '../../base/clock.ts';
import { errorCode } from '../../base/errors.ts';
import type { ConnectFailure } from '../health/health.ts';
import type { TrustOptions } from '../health/tls-trust.ts';
import { createPicker, type Picker, pick, withCandidates } from '../scheduler.ts';
import type { ProxyBackend, ProxyPlan } from '../tcp/messages.ts';
import { CONNECT_TIMEOUT_MS, connectFailure, FINAL_CONNECT_TIMEOUT_MS } from '../tcp/proxy.ts';

export interface UpstreamDeps {
  readonly clock: Clock;
  /** Null where backends speak plain HTTP. */
  readonly tls: BackendTls | null;
  /** Applies the common TCP options to a connected socket. */
  readonly tune: (socket: Socket) => void;
  readonly onFailed: (backend: string, failure: ConnectFailure) => void;
  /** A backend's connection count has changed. */
  readonly onCount: () => void;
}

export interface BackendTls {
  readonly serverName: string | null;
  readonly trust: () => Promise<TrustOptions>;
}

/** No backend can serve the request. `tried` lists the failed ones. */
export class NoBackendError extends Error {
  readonly code = 'NO_BACKEND';

  constructor(tried: ReadonlySet<string>) {
    const subject = tried.size === 0 ? 'is up' : `of ${[...tried].join(', ')} could be connected`;
    super(`no backend ${subject}`);
  }
}

/** A backend whose TLS handshake takes longer becomes suspect, so that clients try it last. */
const HANDSHAKE_MS: Millis = 5_000;
/** The idle time before TCP keepalive probes start. `tune` sets the other parameters. */
const KEEP_ALIVE_MS: Millis = 20_000;

export class Upstreams {
  readonly #deps: UpstreamDeps;
  #picker: Picker = createPicker('round-robin', []);
  #targets: ReadonlyMap<string, ProxyBackend> = new Map();
  readonly #loads = new Map<string, { open: number; total: number }>();

  constructor(deps: UpstreamDeps) {
    this.#deps = deps;
  }

  plan({ scheduler, backends }: ProxyPlan): void {
    this.#targets = new Map(backends.map((backend) => [backend.name, backend]));
    this.#picker = withCandidates(this.#picker, backends, scheduler);
  }

  loads(): ReadonlyMap<string, { readonly open: number; readonly total: number }> {
    return new Map([...this.#loads].map(([name, load]) => [name, { ...load }]));
  }

  /**
   * A connection for `client` (an address), with TLS if the backends use it.
   *
   * @param allowHalfOpen whether one side may end long before the other.
   * @throws NoBackendError
   */
  async connect(
    client: string,
    allowHalfOpen: boolean,
  ): Promise<{ readonly backend: string; readonly socket: Socket }> {
    const tried = new Set<string>();
    for (;;) {
      const choice = pick(this.#picker, {
        client: () => client,
        connections: (name) => this.#loads.get(name)?.open ?? 0,
        tried,
      });
      if (choice === null) throw new NoBackendError(tried);
      this.#picker = choice.next;
      const target = defined(this.#targets.get(choice.name), 'the backend of a candidate');
      const timeoutMs = choice.final ? FINAL_CONNECT_TIMEOUT_MS : CONNECT_TIMEOUT_MS;
      const outcome = await this.#attempt(target, timeoutMs, allowHalfOpen);
      if ('socket' in outcome) {
        this.#counted(target.name, outcome.socket);
        return { backend: target.name, socket: outcome.socket };
      }
      tried.add(target.name);
      this.#deps.onFailed(target.name, outcome.failure);
    }
  }

  #counted(name: string, socket: Socket): void {
    const load = this.#loads.get(name) ?? { open: 0, total: 0 };
    this.#loads.set(name, load);
    load.open++;
    load.total++;
    socket.once('close', () => {
      load.open--;
      if (load.open === 0 && !this.#targets.has(name)) this.#loads.delete(name);
      this.#deps.onCount();
    });
    this.#deps.onCount();
  }

  async #attempt(
    { address, port }: ProxyBackend,
    timeoutMs: Millis,
    allowHalfOpen: boolean,
  ): Promise<{ readonly socket: Socket } | { readonly failure: ConnectFailure }> {
    const plain = connect({
      host: address,
      port,
      allowHalfOpen,
      autoSelectFamily: false,
      noDelay: true,
      keepAlive: true,
      keepAliveInitialDelay: KEEP_ALIVE_MS,
    });
    const failure = await this.#settled(plain, 'connect', timeoutMs);
    if (failure !== null) return { failure };
    this.#deps.tune(plain);
    const { tls } = this.#deps;
    if (tls === null) return { socket: plain };
    try {
      return await this.#encrypted(plain, address, tls);
    } catch (error) {
      plain.destroy();
      const reason = error instanceof Error ? error.message : String(error);
      return { failure: { kind: 'local', reason } };
    }
  }

  async #encrypted(
    socket: Socket,
    address: string,
    { trust, serverName }: BackendTls,
  ): Promise<{ readonly socket: Socket } | { readonly failure: ConnectFailure }> {
    const encrypted = connectTls({
      socket,
      ...(await trust()),
      // Without a server name, the certificate is verified against the backend's IP address. The
      // address goes into `host`, because SNI does not allow IP addresses.
      ...(serverName === null ? { host: address } : { servername: serverName }),
      ALPNProtocols: ['http/1.1'],
    });
    const failure = await this.#settled(encrypted, 'secureConnect', HANDSHAKE_MS);
    if (failure === null) return { socket: encrypted };
    // The backend does accept connections, so the failure is reported as a timeout, which only
    // makes clients try it last. Judging its certificate is left to the health checks.
    return { failure: { kind: 'timeout', reason: `TLS: ${failure.reason}` } };
  }

  /** Resolves with null after `event`. On failure, destroys the socket. */
  #settled(socket: Socket, event: string, timeoutMs: Millis): Promise<ConnectFailure | null> {
    const { promise, resolve } = Promise.withResolvers<ConnectFailure | null>();
    const timer = afterReading(this.#deps.clock, timeoutMs, () => {
      resolve({ kind: 'timeout', reason: `connect timed out after ${timeoutMs} ms` });
      socket.destroy();
    });
    socket.once(event, () => {
      timer.cancel();
      resolve(null);
    });
    // This listener stays after the promise has settled, so that a later error is not left
    // unhandled. The code that then uses the socket learns of the error from the close event.
    socket.on('error', (error) => {
      timer.cancel();
      resolve(connectFailure(errorCode(error) ?? error.message));
    });
    return promise;
  }
}
