/**
 * The UDP proxy. Each client address and port is a flow. Its first datagram selects a backend, and
 * the flow gets its own socket, which also receives the replies. A flow ends when it is idle, when
 * the backend's port is unreachable, or when newer flows evict it.
 *
 * A DNS client sends each query from a new port, so its flows are of no use once they are answered,
 * and can fill the table within seconds. A flow whose client has sent nothing since the first reply
 * therefore counts as *finished*, and is evicted before a flow that awaits a reply or carries on.
 *
 * Only one of the worker processes, the lead worker, proxies UDP. If several shared the port, the
 * kernel would redistribute the flows among them whenever a socket joined or left it.
 */

import * as dgram from 'node:dgram';
import type { Clock, Millis, Timer } from '../../base/clock.ts';
import { errorCode } from '../../base/errors.ts';
import { type SourceCheck, sourceCheck } from '../allowed-sources.ts';
import { createPicker, type Picker, pick, withCandidates } from '../scheduler.ts';
import { NO_COUNTERS, type ProxyBackend, type ProxyPlan } from '../tcp/messages.ts';
import type { Fd } from '../tcp/sockets.ts';
import type { FrontendProxy, ProxyEvents } from '../worker/proxy.ts';

/** Matches the default of nf_conntrack_udp_timeout. */
export const FLOW_IDLE_MS: Millis = 30_000;
/**
 * Each flow takes one of the host's 28,000 or so ephemeral ports, which all frontends and other
 * programs share. So from this part of the flow limit on, the table grows only if no flow can go.
 */
const CROWDED_RATIO = 0.4;
/** In a crowded table, a flow that has been idle this long may be evicted. */
const EVICTABLE_MS: Millis = 5_000;
/** The same for a finished flow in a full table. The wait lets the rest of a reply arrive. */
const FINISHED_EVICTABLE_MS: Millis = 250;
const SWEEP_MS: Millis = 5_000;
/** Absorbs bursts while this process is busy. */
const BUFFER_BYTES = 1024 * 1024;
/** Datagrams queued for a new flow until its socket is connected. */
const MAX_PENDING = 16;

export interface UdpProxyOptions {
  readonly clock: Clock;
  /** The VIP's address, to which the listeners are bound. */
  readonly address: string;
  /** The flow limit. Datagrams from further clients are dropped and counted. */
  readonly maxFlows: number;
}

interface Flow {
  readonly key: string;
  readonly client: { readonly address: string; readonly port: number };
  readonly backend: string;
  readonly socket: dgram.Socket;
  movedAt: Millis;
  isAnswered: boolean;
  /** The datagrams that wait until the flow's socket is connected; null from then on. */
  pending: Buffer[] | null;
}

export class UdpProxy implements FrontendProxy {
  readonly #events: ProxyEvents;
  readonly #options: UdpProxyOptions;
  #listener: dgram.Socket | null = null;
  #picker: Picker = createPicker('round-robin', []);
  #targets: ReadonlyMap<string, ProxyBackend> = new Map();
  /** By client, longest idle first. */
  readonly #flows = new Map<string, Flow>();
  /** The finished flows among `#flows`, longest idle first. */
  readonly #finished = new Set<Flow>();
  readonly #loads = new Map<string, { open: number; total: number }>();
  readonly #counters = { ...NO_COUNTERS };
  #sweep: Timer | null = null;
  #allows: SourceCheck | null = null;

  constructor(events: ProxyEvents, options: UdpProxyOptions) {
    this.#events = events;
    this.#options = options;
  }

  plan({ scheduler, backends, allowedSources }: ProxyPlan): void {
    this.#allows = sourceCheck(allowedSources);
    this.#targets = new Map(backends.map((backend) => [backend.name, backend]));
    this.#picker = withCandidates(this.#picker, backends, scheduler);
  }

  open(fd: Fd): void {
    this.shut();
    const listener = newSocket(this.#options.address);
    this.#listener = listener;
    listener.on('message', (bytes, from) => this.#arrived(listener, bytes, from));
    listener.on('error', () => undefined);
    listener.bind({ fd }, () => enlarge(listener));
  }

  /**
   * Closes the listener. This also ends the flows, because replies must be sent from the listener's
   * socket.
   */
  shut(): void {
    this.resetClients();
    this.#listener?.close();
    this.#listener = null;
  }

  resetClients(): void {
    for (const flow of [...this.#flows.values()]) this.#end(flow);
  }

  resetBackend(backend: string): void {
    for (const flow of [...this.#flows.values()]) if (flow.backend === backend) this.#end(flow);
  }

  /** Ends nothing, because UDP has no connection that a client would reopen to another backend. */
  async endIdle(): Promise<number> {
    return 0;
  }

  leave(): void {
    this.shut();
    this.#notify();
  }

  #arrived(listener: dgram.Socket, bytes: Buffer, from: dgram.RemoteInfo): void {
    const key = `${from.address} ${from.port}`;
    const flow = this.#flows.get(key) ?? this.#begin(listener, key, from);
    if (flow === null) return;
    this.#moved(flow);
    this.#finished.delete(flow);
    if (flow.pending === null) flow.socket.send(bytes, ignore);
    else if (flow.pending.length < MAX_PENDING) flow.pending.push(bytes);
  }

  #begin(listener: dgram.Socket, key: string, from: dgram.RemoteInfo): Flow | null {
    if (this.#allows?.(from.address) === false) return null;
    this.#counters.accepted++;
    if (!this.#freeCapacity()) return this.#refuse('overLimit');
    const choice = pick(this.#picker, {
      client: () => from.address,
      connections: (name) => this.#loads.get(name)?.open ?? 0,
      tried: new Set(),
    });
    const target = choice === null ? undefined : this.#targets.get(choice.name);
    if (choice === null || target === undefined) return this.#refuse('unserved');
    this.#picker = choice.next;
    const socket = newSocket(target.address);
    const flow: Flow = {
      key,
      client: from,
      backend: target.name,
      socket,
      movedAt: this.#options.clock.now(),
      isAnswered: false,
      pending: [],
    };
    this.#flows.set(key, flow);
    const load = this.#loads.get(target.name) ?? { open: 0, total: 0 };
    this.#loads.set(target.name, { open: load.open + 1, total: load.total + 1 });
    socket.on('message', (bytes) => {
      this.#moved(flow);
      if (this.#finished.delete(flow) || !flow.isAnswered) this.#finished.add(flow);
      flow.isAnswered = true;
      listener.send(bytes, flow.client.port, flow.client.address, ignore);
    });
    socket.on('error', (error) => this.#failed(flow, error));
    socket.connect(target.port, target.address, () => {
      for (const bytes of flow.pending ?? []) socket.send(bytes, ignore);
      flow.pending = null;
    });
    this.#sweepLater();
    this.#notify();
    return flow;
  }

  #refuse(counter: 'overLimit' | 'unserved'): null {
    this.#counters[counter]++;
    this.#notify();
    return null;
  }

  /**
   * Returns whether one more flow may begin. In a crowded table, it makes room by ending a flow
   * that has been idle for long enough. That is a finished one if most flows are, and otherwise the
   * longest-idle flow, because a flow that looks finished may have only just begun.
   */
  #freeCapacity(): boolean {
    const { clock, maxFlows } = this.#options;
    const { size } = this.#flows;
    if (size < maxFlows * CROWDED_RATIO) return true;
    const isFull = size >= maxFlows;
    const firstIfIdle = ([flow]: Iterable<Flow>, forMs: Millis): Flow | undefined =>
      flow !== undefined && clock.now() >= flow.movedAt + forMs ? flow : undefined;
    const finished = firstIfIdle(this.#finished, isFull ? FINISHED_EVICTABLE_MS : EVICTABLE_MS);
    const idlest = firstIfIdle(this.#flows.values(), EVICTABLE_MS);
    let evicted = this.#finished.size > size / 2 ? finished : idlest;
    if (isFull) evicted ??= finished ?? idlest;
    if (evicted !== undefined) this.#end(evicted);
    return evicted !== undefined || !isFull;
  }

  #moved(flow: Flow): void {
    if (this.#flows.get(flow.key) !== flow) return;
    flow.movedAt = this.#options.clock.now();
    this.#flows.delete(flow.key);
    this.#flows.set(flow.key, flow);
  }

  /**
   * Ends a flow after a socket error, usually an ICMP port unreachable. The client's next datagram
   * selects a backend afresh.
   */
  #failed(flow: Flow, error: Error): void {
    if (this.#flows.get(flow.key) !== flow) return;
    this.#counters.connectFailures++;
    this.#end(flow);
    const reason = errorCode(error) ?? error.message;
    this.#events.failed(flow.backend, { kind: 'refused', reason });
  }

  #end(flow: Flow): void {
    if (!this.#flows.delete(flow.key)) return;
    this.#finished.delete(flow);
    flow.socket.close();
    const load = this.#loads.get(flow.backend);
    if (load !== undefined) this.#loads.set(flow.backend, { ...load, open: load.open - 1 });
    this.#notify();
  }

  #sweepLater(): void {
    this.#sweep ??= this.#options.clock.after(SWEEP_MS, () => {
      this.#sweep = null;
      const before = this.#options.clock.now() - FLOW_IDLE_MS;
      for (const flow of this.#flows.values()) {
        if (flow.movedAt > before) break;
        this.#end(flow);
      }
      if (this.#flows.size > 0) this.#sweepLater();
    });
  }

  #notify(): void {
    this.#events.counted({
      clients: this.#flows.size,
      counters: { ...this.#counters },
      backends: new Map(this.#loads),
    });
  }
}

/** Addresses are numeric, so the socket skips the asynchronous DNS lookup. */
function newSocket(address: string): dgram.Socket {
  const isSix = address.includes(':');
  return dgram.createSocket({
    type: isSix ? 'udp6' : 'udp4',
    lookup: (host, _options, found) => found(null, host, isSix ? 6 : 4),
  });
}

/** Enlarges the receive buffer. The kernel may cap the size, which is acceptable. */
function enlarge(listener: dgram.Socket): void {
  listener.setRecvBufferSize(BUFFER_BYTES);
}

/** A send error is ordinary packet loss, which UDP applications handle. */
function ignore(): void {}
