/**
 * Proxies the TCP connections of all of this worker's frontends: accepts a client, connects to a
 * backend (trying each at most once), and copies data until both directions are closed. A client
 * never waits for a backend that is known to be dead, and is never dropped while another could
 * serve it.
 *
 * It runs on a dedicated thread. Each iteration handles socket events first and timeouts second, so
 * after a stall, replies that arrived meanwhile are seen before any backend is timed out.
 */

import { defined } from '../../base/assert.ts';
import type { Clock, Millis } from '../../base/clock.ts';
import { type SourceCheck, sourceCheck } from '../allowed-sources.ts';
import type { ConnectFailure } from '../health/health.ts';
import type { IdleLimit, ProxyCounters } from '../ports.ts';
import { proxyHeader } from '../proxy-protocol.ts';
import { createPicker, type Picker, pick, withCandidates } from '../scheduler.ts';
import { type FromProxy, NO_COUNTERS, type ProxyBackend, type ProxyPlan } from './messages.ts';
import { PipePool } from './pipe-pool.ts';
import {
  flush,
  isWaiting,
  newSide,
  type Progress,
  type PumpResources,
  pump,
  release,
  type Side,
} from './pump.ts';
import {
  type Fd,
  type Poller,
  Readiness,
  type SocketAddress,
  type StreamSockets,
  WOULD_BLOCK,
} from './sockets.ts';

/** The connect timeout while another backend could still be tried. It bounds the client's delay. */
export const CONNECT_TIMEOUT_MS: Millis = 300;
/**
 * The connect timeout for the last backend that is left to try. It is long enough for one lost SYN
 * to be sent again (RFC 6298: 1 s).
 */
export const FINAL_CONNECT_TIMEOUT_MS: Millis = 1_500;
/** Clients taken from one listener before other sockets have their turn. */
const ACCEPTS_PER_TURN = 64;
/**
 * A listener counts as overloaded if its accept queue has not been empty for this long. It then
 * resets the clients that have waited longer than this. A long wait alone is no reason for a reset,
 * so clients that queued up while this process was stalled are still served.
 */
const MAX_QUEUE_WAIT_MS: Millis = 500;
/** How long a listener pauses when file descriptors run out. */
const SHORTAGE_MS: Millis = 100;
/** Count updates within this time are coalesced. */
const COUNT_MS: Millis = 20;
/** The buffer that all connections share, sized to fit the CPU cache. */
const BUFFER_BYTES = 128 * 1024;

/** The events after which a socket must be read. */
const NEWS = Readiness.readable | Readiness.failed | Readiness.over | Readiness.ended;

/** The tag of events that belong to no connection. */
const LISTENER_TAG = 0;

/** Errors of this host, which say nothing about the backend. */
const LOCAL_ERRORS: ReadonlySet<string> = new Set([
  'EMFILE',
  'ENFILE',
  'ENOBUFS',
  'ENOMEM',
  'EADDRNOTAVAIL',
]);

export interface TcpProxyEngineDeps {
  readonly clock: Clock;
  readonly sockets: StreamSockets;
  readonly maxConnections: number;
  readonly notify: (message: FromProxy) => void;
  /**
   * Applies pending messages. Called before accepting, so that a client that connects after a
   * change sees it, even if both events arrive together.
   *
   * @param isWoken the poller reported a descriptor that is not one of the proxy's sockets
   */
  readonly readMessages: (isWoken: boolean) => void;
}

/** One backend of a proxy, for as long as it is planned or connected. */
interface Target extends ProxyBackend {
  readonly to: SocketAddress;
  readonly load: { open: number; total: number };
}

interface FrontendProxy {
  readonly id: number;
  listener: Fd | null;
  picker: Picker;
  allows: SourceCheck | null;
  header: ProxyPlan['header'];
  targets: ReadonlyMap<string, Target>;
  /** Connections by backend, including backends that are no longer in the plan. */
  readonly loads: Map<string, { open: number; total: number }>;
  readonly connections: Set<Connection>;
  readonly counters: { -readonly [name in keyof ProxyCounters]: number };
  /** Since when the accept queue has been longer than one batch, or null. */
  queuedSince: Millis | null;
  /** Counts have changed since they were last reported. */
  changed: boolean;
  left: boolean;
}

/** A client and its backend connection, established or pending. */
interface Connection {
  readonly proxy: FrontendProxy;
  readonly client: Side;
  /** Null while no attempt is in progress. */
  upstream: Side | null;
  target: Target | null;
  connected: boolean;
  /** Client events that occurred before the backend was connected. */
  pendingClientEvents: number;
  readonly tried: Set<string>;
}

interface Attempt {
  readonly connection: Connection;
  readonly upstream: Side;
  readonly at: Millis;
  readonly timeoutMs: Millis;
}

export class TcpProxyEngine {
  readonly #deps: TcpProxyEngineDeps;
  readonly #sockets: StreamSockets;
  readonly #poller: Poller;
  readonly #proxies = new Map<number, FrontendProxy>();
  readonly #listeners = new Map<Fd, FrontendProxy>();
  /**
   * The connection of each descriptor, and in `#tags` its tag. Descriptors are reused, so an event
   * whose tag does not match is about a former socket.
   */
  readonly #connections: (Connection | undefined)[] = [];
  readonly #tags: number[] = [];
  #nextTag = 1;
  readonly #resources: PumpResources;
  /** Pending connection attempts, oldest first for each timeout. */
  readonly #attempts: ReadonlyMap<Millis, Attempt[]> = new Map([
    [CONNECT_TIMEOUT_MS, []],
    [FINAL_CONNECT_TIMEOUT_MS, []],
  ]);
  /** Sides that still have data after using their quota for one iteration. */
  #again: { readonly connection: Connection; readonly from: Side }[] = [];
  readonly #shortListeners: {
    readonly proxy: FrontendProxy;
    readonly listener: Fd;
    readonly at: Millis;
  }[] = [];
  #open = 0;
  #countsDueAt: Millis = Number.POSITIVE_INFINITY;

  /** @param poller may also watch the caller's wakeup descriptor */
  constructor(poller: Poller, deps: TcpProxyEngineDeps) {
    this.#poller = poller;
    this.#deps = deps;
    this.#sockets = deps.sockets;
    const { sockets } = deps;
    const pipes = new PipePool(() => sockets.createPipe());
    this.#resources = { sockets, buffer: new Uint8Array(BUFFER_BYTES), pipes };
  }

  plan(id: number, plan: ProxyPlan): void {
    const proxy = this.#proxies.get(id) ?? this.#newProxy(id, plan);
    const targets = new Map<string, Target>();
    for (const backend of plan.backends) {
      const { name, address, port } = backend;
      const load = proxy.loads.get(name) ?? { open: 0, total: 0 };
      proxy.loads.set(name, load);
      const to = this.#sockets.addressOf(address, port);
      targets.set(name, { ...backend, to, load });
    }
    proxy.targets = targets;
    proxy.allows = sourceCheck(plan.allowedSources);
    proxy.header = plan.header;
    proxy.picker = withCandidates(proxy.picker, plan.backends, plan.scheduler);
  }

  open(id: number, listener: Fd): void {
    const proxy = this.#proxy(id);
    this.#shut(proxy);
    proxy.listener = listener;
    this.#listeners.set(listener, proxy);
    this.#poller.watchListener(listener, LISTENER_TAG);
  }

  shut(id: number): void {
    this.#shut(this.#proxy(id));
  }

  /** Resets every client of the proxy, if it still exists. */
  reset(id: number): void {
    for (const connection of [...(this.#proxies.get(id)?.connections ?? [])])
      this.#end(connection, 'failed');
  }

  /** Resets the clients of the proxy that are connected to this backend. */
  resetBackend(id: number, backend: string): void {
    for (const connection of [...(this.#proxies.get(id)?.connections ?? [])]) {
      if (connection.connected && connection.target?.name === backend)
        this.#end(connection, 'failed');
    }
  }

  /** Resets this backend's longest-idle clients; returns how many. */
  endIdle(id: number, backend: string, { connections, silentMs }: IdleLimit): number {
    const idle: { readonly connection: Connection; readonly ms: Millis }[] = [];
    for (const connection of this.#proxies.get(id)?.connections ?? []) {
      const { client, upstream, connected, target } = connection;
      if (!connected || upstream === null || target?.name !== backend) continue;
      const silences = [client, upstream].map(({ fd }) => this.#sockets.silentMs(fd));
      const ms = Math.min(...silences);
      // Skip half-closed connections, whose other direction may stay in use for a long time.
      if (ms >= silentMs && silences.every(Number.isFinite)) idle.push({ connection, ms });
    }
    const longest = idle.sort((one, other) => other.ms - one.ms).slice(0, connections);
    for (const { connection } of longest) this.#end(connection, 'failed');
    return longest.length;
  }

  /** Deletes the proxy after its last client disconnects, and reports the final counts. */
  leave(id: number): void {
    const proxy = this.#proxy(id);
    this.#shut(proxy);
    proxy.left = true;
    this.#count(proxy);
  }

  /** Ends everything. */
  close(): void {
    for (const proxy of this.#proxies.values()) {
      this.#shut(proxy);
      for (const connection of [...proxy.connections]) this.#end(connection, 'failed');
    }
  }

  /** One loop iteration. Waits at most `maxMs` for an event. */
  turn(maxMs: Millis): void {
    this.#poller.wait(this.#patienceMs(maxMs), (fd, tag, readiness) => {
      if (tag === LISTENER_TAG) {
        // The event is for a listener, or for the descriptor by which the main thread wakes this
        // one. It may also be for a listener that this thread has closed: epoll goes on reporting
        // that one while a starting child process holds a copy of it.
        this.#deps.readMessages(!this.#listeners.has(fd));
        const proxy = this.#listeners.get(fd);
        if (proxy !== undefined) this.#accept(proxy, fd);
      } else if (this.#tags[fd] === tag) {
        this.#onReady(defined(this.#connections[fd], 'a connection'), fd, readiness);
      }
    });
    const again = this.#again;
    this.#again = [];
    for (const { connection, from } of again) this.#proceed(connection, from, true);
    this.#expire();
    this.#notify();
  }

  #newProxy(id: number, { scheduler, backends }: ProxyPlan): FrontendProxy {
    const proxy: FrontendProxy = {
      id,
      listener: null,
      picker: createPicker(scheduler, backends),
      targets: new Map(),
      allows: null,
      header: undefined,
      loads: new Map(),
      connections: new Set(),
      counters: { ...NO_COUNTERS },
      queuedSince: null,
      changed: false,
      left: false,
    };
    this.#proxies.set(id, proxy);
    return proxy;
  }

  #proxy(id: number): FrontendProxy {
    return defined(this.#proxies.get(id), `proxy ${id}`);
  }

  #shut(proxy: FrontendProxy): void {
    if (proxy.listener === null) return;
    this.#listeners.delete(proxy.listener);
    this.#sockets.close(proxy.listener);
    proxy.listener = null;
  }

  /** How long the next turn may wait. */
  #patienceMs(maxMs: Millis): Millis {
    if (this.#again.length > 0) return 0;
    let at = this.#countsDueAt;
    for (const [timeoutMs, [oldest]] of this.#attempts) {
      if (oldest !== undefined) at = Math.min(at, oldest.at + timeoutMs);
    }
    for (const short of this.#shortListeners) at = Math.min(at, short.at);
    if (at === Number.POSITIVE_INFINITY) return maxMs;
    return Math.max(0, Math.min(maxMs, at - this.#deps.clock.now()));
  }

  #accept(proxy: FrontendProxy, listener: Fd): void {
    const since = proxy.queuedSince;
    const isOverloaded = since !== null && this.#deps.clock.now() - since > MAX_QUEUE_WAIT_MS;
    for (let i = 0; i < ACCEPTS_PER_TURN; i++) {
      const fd = this.#sockets.accept(listener);
      if (fd === WOULD_BLOCK) {
        proxy.queuedSince = null;
        return;
      }
      if (fd < 0) {
        this.#refuse(proxy, listener, -fd);
        return;
      }
      if (proxy.allows?.(this.#sockets.peerAddress(fd)) === false) {
        this.#sockets.reset(fd);
        continue;
      }
      this.#count(proxy);
      proxy.counters.accepted++;
      if (this.#open >= this.#deps.maxConnections) {
        proxy.counters.overLimit++;
        this.#sockets.reset(fd);
        continue;
      }
      // Shed load: this client has probably given up, and serving it would delay the others.
      if (isOverloaded && this.#sockets.silentMs(fd) > MAX_QUEUE_WAIT_MS) {
        proxy.counters.unserved++;
        this.#sockets.reset(fd);
        continue;
      }
      this.#open++;
      const client = newSide(fd);
      const connection: Connection = {
        proxy,
        client,
        upstream: null,
        target: null,
        connected: false,
        pendingClientEvents: 0,
        tried: new Set(),
      };
      proxy.connections.add(connection);
      this.#watch(connection, fd);
      this.#attempt(connection);
    }
    proxy.queuedSince ??= this.#deps.clock.now();
  }

  /**
   * Pauses a listener that cannot accept for lack of a resource on this host, such as file
   * descriptors. Its clients stay queued, so without the pause it would wake the thread constantly.
   */
  #refuse(proxy: FrontendProxy, listener: Fd, errno: number): void {
    if (!LOCAL_ERRORS.has(this.#sockets.nameOf(errno))) return;
    this.#poller.forget(listener);
    this.#shortListeners.push({ proxy, listener, at: this.#deps.clock.now() + SHORTAGE_MS });
  }

  #watch(connection: Connection, fd: Fd): void {
    const tag = this.#nextTag;
    this.#nextTag = tag === 0xffff_ffff ? 1 : tag + 1;
    this.#connections[fd] = connection;
    this.#tags[fd] = tag;
    this.#poller.watch(fd, tag);
  }

  #attempt(connection: Connection): void {
    const { proxy } = connection;
    for (;;) {
      const choice = pick(proxy.picker, {
        client: () => this.#sockets.peerAddress(connection.client.fd),
        connections: (name) => proxy.loads.get(name)?.open ?? 0,
        tried: connection.tried,
      });
      if (choice === null) {
        proxy.counters.unserved++;
        this.#end(connection, 'failed');
        return;
      }
      proxy.picker = choice.next;
      const target = defined(proxy.targets.get(choice.name), 'the backend of a candidate');
      connection.target = target;
      const fd = this.#sockets.connect(target.to);
      if (fd >= 0) {
        this.#wait(connection, fd, choice.final ? FINAL_CONNECT_TIMEOUT_MS : CONNECT_TIMEOUT_MS);
        return;
      }
      this.#failed(connection, connectFailure(this.#sockets.nameOf(-fd)));
    }
  }

  #wait(connection: Connection, fd: Fd, timeoutMs: Millis): void {
    const upstream = newSide(fd);
    connection.upstream = upstream;
    this.#watch(connection, fd);
    const attempt = { connection, upstream, at: this.#deps.clock.now(), timeoutMs };
    defined(this.#attempts.get(timeoutMs), 'a queue').push(attempt);
  }

  /** The current connection attempt has failed. */
  #failed(connection: Connection, failure: ConnectFailure): void {
    const { proxy } = connection;
    const { name } = defined(connection.target, 'a target');
    if (connection.upstream !== null) {
      this.#release(connection.upstream.fd);
      this.#sockets.close(connection.upstream.fd);
      connection.upstream = null;
    }
    proxy.counters.connectFailures++;
    connection.tried.add(name);
    // Report the counts before the failure. A successful connection clears a backend's `suspect`
    // flag, so earlier successes that were reported later would hide this failure.
    this.#reportProxy(proxy);
    this.#count(proxy);
    this.#deps.notify({ kind: 'failed', proxy: proxy.id, backend: name, failure });
  }

  #onReady(connection: Connection, fd: Fd, readiness: number): void {
    const { client, upstream } = connection;
    if (!connection.connected) {
      if (fd === client.fd) this.#onClientReady(connection, readiness);
      else if (upstream !== null && fd === upstream.fd)
        this.#decided(connection, upstream, readiness);
      return;
    }
    if (upstream === null) return;
    const [from, to] = fd === client.fd ? [client, upstream] : [upstream, client];
    if ((readiness & Readiness.writable) !== 0 && isWaiting(from)) {
      // The data queued for this socket came from the other side.
      const progress = flush(this.#resources, to, from);
      if (this.#concluded(connection, to, progress)) return;
    }
    this.#hear(connection, from, readiness);
  }

  /** Before the backend is connected: drops a disconnected client, and defers its other events. */
  #onClientReady(connection: Connection, readiness: number): void {
    connection.pendingClientEvents |= readiness;
    if ((readiness & (Readiness.failed | Readiness.over)) !== 0) this.#end(connection, 'failed');
  }

  #decided(connection: Connection, upstream: Side, readiness: number): void {
    const isSuspect = (readiness & (Readiness.failed | Readiness.over)) !== 0;
    const errno = isSuspect ? this.#sockets.failure(upstream.fd) : 0;
    if (errno !== 0) {
      this.#failed(connection, connectFailure(this.#sockets.nameOf(errno)));
      this.#attempt(connection);
      return;
    }
    connection.connected = true;
    const { load } = defined(connection.target, 'a target');
    load.open++;
    load.total++;
    this.#count(connection.proxy);
    if (this.#concluded(connection, connection.client, this.#sendHeader(connection, upstream)))
      return;
    this.#hear(connection, connection.client, connection.pendingClientEvents);
    this.#hear(connection, upstream, readiness);
  }

  /**
   * Sends the PROXY protocol header without waiting for the client's first data, because in some
   * protocols the client waits for the server to speak first.
   */
  #sendHeader({ proxy: { header }, client }: Connection, upstream: Side): Progress {
    if (header === undefined) return 'open';
    const port = this.#sockets.peerPort(client.fd);
    const address = this.#sockets.peerAddress(client.fd);
    upstream.waiting = proxyHeader(header.version, { address, port }, header);
    return upstream.waiting === null ? 'failed' : flush(this.#resources, client, upstream);
  }

  #hear(connection: Connection, from: Side, readiness: number): void {
    if ((readiness & NEWS) !== 0) {
      this.#proceed(connection, from, (readiness & Readiness.ended) !== 0);
    }
    // Once a side has sent its FIN, reading from it no longer reports a reset or a keepalive
    // timeout, so such a failure is handled here. The other side is closed instead of reset,
    // because it must still receive the data that was sent before the FIN.
    if (from.readEnded && (readiness & Readiness.failed) !== 0) this.#end(connection, 'over');
  }

  /** Forwards data from `from`, unless the connection has ended. */
  #proceed(connection: Connection, from: Side, toTheEnd: boolean): void {
    const { client, upstream } = connection;
    if (upstream === null || this.#connections[from.fd] !== connection) return;
    const to = from === client ? upstream : client;
    this.#concluded(connection, from, pump(this.#resources, from, to, toTheEnd));
  }

  /** Whether the connection is over. */
  #concluded(connection: Connection, from: Side, progress: Progress): boolean {
    switch (progress) {
      case 'open':
        return false;
      case 'more':
        this.#again.push({ connection, from });
        return false;
      case 'over':
      case 'failed':
        this.#end(connection, progress);
        return true;
    }
  }

  #end(connection: Connection, how: 'over' | 'failed'): void {
    const { proxy, client, upstream } = connection;
    if (!proxy.connections.delete(connection)) return;
    this.#open--;
    for (const side of upstream === null ? [client] : [client, upstream]) {
      this.#release(side.fd);
      release(this.#resources.pipes, side);
      if (how === 'over') this.#sockets.close(side.fd);
      else this.#sockets.reset(side.fd);
    }
    if (connection.connected && connection.target !== null) connection.target.load.open--;
    this.#count(proxy);
  }

  #release(fd: Fd): void {
    this.#connections[fd] = undefined;
    this.#tags[fd] = LISTENER_TAG;
  }

  /** Handles expired timeouts. */
  #expire(): void {
    const now = this.#deps.clock.now();
    for (const [timeoutMs, queue] of this.#attempts) {
      let passed = 0;
      for (const { connection, upstream, at } of queue) {
        const isPending =
          connection.upstream === upstream &&
          !connection.connected &&
          connection.proxy.connections.has(connection);
        if (isPending && now < at + timeoutMs) break;
        passed++;
        if (!isPending) continue;
        const reason = `connect timed out after ${timeoutMs} ms`;
        this.#failed(connection, { kind: 'timeout', reason });
        this.#attempt(connection);
      }
      if (passed > 0) queue.splice(0, passed);
    }
    while ((this.#shortListeners[0]?.at ?? Number.POSITIVE_INFINITY) <= now) {
      const short = this.#shortListeners.shift();
      if (short !== undefined && short.proxy.listener === short.listener) {
        this.#poller.watchListener(short.listener, LISTENER_TAG);
      }
    }
  }

  #count(proxy: FrontendProxy): void {
    proxy.changed = true;
    if (this.#countsDueAt !== Number.POSITIVE_INFINITY) return;
    this.#countsDueAt = this.#deps.clock.now() + COUNT_MS;
  }

  #notify(): void {
    if (this.#countsDueAt > this.#deps.clock.now()) return;
    this.#countsDueAt = Number.POSITIVE_INFINITY;
    for (const proxy of this.#proxies.values()) if (proxy.changed) this.#reportProxy(proxy);
  }

  #reportProxy(proxy: FrontendProxy): void {
    proxy.changed = false;
    const counts = {
      clients: proxy.connections.size,
      counters: { ...proxy.counters },
      backends: new Map([...proxy.loads].map(([name, load]) => [name, { ...load }])),
    };
    this.#deps.notify({ kind: 'counts', proxy: proxy.id, counts });
    for (const [name, { open }] of proxy.loads) {
      if (open === 0 && !proxy.targets.has(name)) proxy.loads.delete(name);
    }
    if (proxy.left && proxy.connections.size === 0) this.#proxies.delete(proxy.id);
  }
}

/** Classifies a failed connect by the name of its error, such as `ECONNREFUSED`. */
export function connectFailure(reason: string): ConnectFailure {
  if (LOCAL_ERRORS.has(reason)) return { kind: 'local', reason };
  return { kind: reason === 'ETIMEDOUT' ? 'timeout' : 'refused', reason };
}
