/**
 * The core of `holdfast local run`, a proxy that lets a host reach the Kubernetes API servers
 * through loopback. It forwards each port to the servers in a cached list, and periodically
 * refreshes that list from the Holdfast members. Because the list is cached, the proxy starts and
 * runs even if no member can be reached.
 */
import type { Server, Socket } from 'node:net';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError } from '../base/errors.ts';
import type { Fields } from '../base/log-line.ts';
import type { Prng } from '../base/prng.ts';
import type { ApiServers } from '../cluster/api-servers.ts';
import type { Watch } from '../rpc/discovery/client.ts';
import { lead } from './connection.ts';
import { listenAt } from './listening.ts';
import { answers } from './probe.ts';
import { type KnownServer, ServerPool } from './server-pool.ts';
import { type LocalSettings, servedHere } from './settings.ts';
import type { LocalStatus } from './status.ts';

/**
 * How often the members are asked for the list of servers. Between requests, the member that
 * answered pushes changes.
 */
const ASK_EVERY_MS: Millis = 60_000;
/**
 * A client connection that reaches no server makes the proxy ask for a new list, but at most this
 * often.
 */
const ASK_AT_MOST_EVERY_MS: Millis = 10_000;
/**
 * When the member that pushes changes goes away, this host asks again after a random delay up to
 * this, so that the workers do not all reconnect at once.
 */
const REWATCH_WITHIN_MS: Millis = 5_000;
const RESET_BATCH = 20;
const RESET_EVERY_MS: Millis = 500;
const PROBE_EVERY_MS: Millis = 2_000;

export interface ListenerPorts {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: (level: 'info' | 'warn', event: string, fields?: Fields) => void;
  /** Queries the members; rejects if none responds or the token is invalid. */
  readonly ask: (members: readonly string[], watch: Watch) => Promise<ApiServers>;
  /** Keeps the list for the next start. */
  readonly store: (servers: ApiServers) => Promise<void>;
  /** Redirects this host's connections to the VIPs to the listener. */
  readonly catchVips: (ports: ApiServers['ports']) => Promise<void>;
  readonly tune: (socket: Socket) => void;
}

export class Listener {
  readonly #settings: LocalSettings;
  readonly #ports: ListenerPorts;
  readonly #pools: ReadonlyMap<number, ServerPool>;
  readonly #sockets = new Set<Server>();
  readonly #clients = new Set<Socket>();
  #servers: ApiServers;
  /** The wall-clock time of the last list from a member; null if none since startup. */
  #updatedAt: Millis | null = null;
  #problem: string | null = null;
  #vipProblem: string | null = null;
  #asking: Promise<void> | null = null;
  #askedAt: Millis = Number.NEGATIVE_INFINITY;
  #nextAsk: Timer | null = null;
  #nextProbe: Timer | null = null;
  #nextReset: Timer | null = null;
  #watch: AbortController | null = null;
  /**
   * A queue that applies each received list in turn: it stores the list on disk, and updates the
   * nftables rules that redirect the VIPs.
   */
  #applied: Promise<void> = Promise.resolve();
  #isClosed = false;

  constructor(settings: LocalSettings, servers: ApiServers | null, ports: ListenerPorts) {
    this.#settings = settings;
    this.#ports = ports;
    this.#servers = servers ?? { members: [], ports: [] };
    this.#pools = new Map(settings.ports.map((port) => [port, new ServerPool(ports.random)]));
    this.#learn(this.#servers);
  }

  /** Starts serving from the cached list, and refreshes it in the background. */
  async start(): Promise<void> {
    const { catchVip } = this.#settings;
    const hosts = catchVip ? ['127.0.0.1', '::1'] : ['127.0.0.1'];
    for (const [port, pool] of this.#pools) {
      for (const host of hosts) {
        try {
          this.#sockets.add(await listenAt({ host, port }, (client) => this.#serve(client, pool)));
        } catch (error) {
          // IPv6 may be disabled on this host.
          if (host === '127.0.0.1') throw error;
        }
      }
    }
    await this.#catchVips();
    this.refresh();
  }

  /** Queries the members now. */
  refresh(): void {
    if (this.#asking !== null || this.#isClosed) return;
    this.#nextAsk?.cancel();
    this.#askedAt = this.#ports.clock.now();
    this.#asking = this.#ask().finally(() => {
      this.#asking = null;
    });
  }

  async status(): Promise<LocalStatus> {
    const { clock } = this.#ports;
    const ports = [...this.#pools].map(async ([port, pool]) => ({
      port,
      vips: this.#servers.ports.find((each) => each.port === port)?.vips ?? [],
      servers: await Promise.all(
        pool.all().map(async (server) => {
          const isThere = await answers(server, clock);
          server.failed = !isThere;
          const { address, port, draining, ready, open: connections } = server;
          return { address, port, answers: isThere, ready, draining, connections };
        }),
      ),
    }));
    return {
      ports: await Promise.all(ports),
      catchesVip: this.#settings.catchVip && this.#vipProblem === null,
      toldAt: this.#updatedAt === null ? null : new Date(this.#updatedAt).toISOString(),
      problems: [this.#problem, this.#vipProblem].filter((each) => each !== null),
    };
  }

  /**
   * Stops asking the members for updates. Resolves when no change of the nftables rules is in
   * progress any more.
   */
  async unsubscribe(): Promise<void> {
    this.#isClosed = true;
    this.#nextAsk?.cancel();
    this.#nextProbe?.cancel();
    this.#nextReset?.cancel();
    this.#watch?.abort();
    await this.#applied;
  }

  /** Stops listening and closes all connections. */
  async close(): Promise<void> {
    await this.unsubscribe();
    for (const server of this.#sockets) server.close();
    for (const client of this.#clients) client.destroy();
    await this.#asking;
  }

  #serve(client: Socket, pool: ServerPool): void {
    const { clock, tune } = this.#ports;
    this.#clients.add(client);
    client.once('close', () => this.#clients.delete(client));
    const onFailure = (server: KnownServer): void => this.#failed(server);
    void lead(client, { clock, pool, tune, onFailure }).then((isServed) => {
      if (isServed) return;
      // No server responded. The cluster may have replaced all the servers that we know, so ask the
      // members for a new list.
      if (clock.now() - this.#askedAt >= ASK_AT_MOST_EVERY_MS) this.refresh();
    });
  }

  #failed(server: KnownServer): void {
    const { address, port } = server;
    if (!server.failed) this.#ports.log('warn', 'local.server-silent', { address, port });
    server.failed = true;
    this.#probeLater();
  }

  /**
   * Schedules a probe of the servers that have failed, to find out when they recover. Working
   * servers are not probed, because client connections reveal when one of them fails.
   */
  #probeLater(): void {
    if (this.#nextProbe !== null || this.#isClosed) return;
    const { clock, log } = this.#ports;
    this.#nextProbe = clock.after(PROBE_EVERY_MS, async () => {
      const silent = [...this.#pools.values()].flatMap((pool) => pool.all()).filter(hasFailed);
      for (const server of silent) {
        if (!(await answers(server, clock))) continue;
        server.failed = false;
        log('info', 'local.server-answers', { address: server.address, port: server.port });
      }
      this.#nextProbe = null;
      if (silent.some(hasFailed)) this.#probeLater();
    });
  }

  async #ask(): Promise<void> {
    const { ask, random } = this.#ports;
    const members = new Set([...this.#servers.members, ...this.#settings.members]);
    const former = this.#watch;
    this.#watch = new AbortController();
    const watch: Watch = {
      signal: this.#watch.signal,
      onUpdate: (servers) => this.#receive(servers),
      onEnd: () => this.#askAfter(REWATCH_WITHIN_MS * (0.2 + 0.8 * random())),
    };
    try {
      this.#receive(await ask([...members], watch));
    } catch (error) {
      this.#report(error);
      // Install the rules that redirect the VIPs again even without a new list, because another
      // program may have flushed them.
      await this.#catchVips();
    }
    former?.abort();
    // Jitter keeps hosts that were started together from polling in step.
    this.#askAfter(ASK_EVERY_MS * (0.8 + 0.4 * random()));
  }

  #askAfter(delayMs: Millis): void {
    this.#nextAsk?.cancel();
    if (!this.#isClosed) this.#nextAsk = this.#ports.clock.after(delayMs, () => this.refresh());
  }

  #receive(all: ApiServers): void {
    if (this.#isClosed) return;
    const { clock, log, store } = this.#ports;
    const servers = servedHere(all, this.#settings.ports);
    this.#updatedAt = clock.wallNow();
    const isNew = JSON.stringify(servers) !== JSON.stringify(this.#servers);
    if (isNew) this.#learn(servers);
    if (this.#problem !== null || isNew) log('info', 'local.told', { servers: this.#names() });
    this.#problem = null;
    if (this.#nextReset === null) this.#resetBroken();
    this.#applied = this.#applied.then(async () => {
      if (isNew) await store(servers).catch((error: unknown) => this.#report(error));
      await this.#catchVips();
    });
  }

  #report(error: unknown): void {
    const why = describeError(error);
    if (why !== this.#problem && !this.#isClosed)
      this.#ports.log('warn', 'local.not-told', { why });
    this.#problem = why;
  }

  /**
   * Resets, in batches, the connections to servers that have been broken for a while, so that their
   * clients reconnect to working ones. The members flag such servers as `resetting` in their list.
   * This is done only for a list that has just come from a member, because the flags in a list from
   * disk may be outdated.
   */
  #resetBroken(): void {
    const { clock, log } = this.#ports;
    const batch = this.#servers.ports
      .flatMap(({ port, servers }) => this.#pools.get(port)?.toReset(servers) ?? [])
      .slice(0, RESET_BATCH);
    this.#nextReset = null;
    if (batch.length === 0) return;
    for (const reset of batch) reset();
    log('info', 'local.connections-reset', { connections: batch.length });
    this.#nextReset = clock.after(RESET_EVERY_MS, () => this.#resetBroken());
  }

  #learn(servers: ApiServers): void {
    this.#servers = servers;
    for (const [port, pool] of this.#pools) {
      // If the cluster no longer serves this port, keep the last known servers.
      const served = servers.ports.find((each) => each.port === port);
      if (served !== undefined && served.servers.length > 0) pool.learn(served.servers);
    }
  }

  #names(): readonly string[] {
    const all = [...this.#pools.values()].flatMap((pool) => pool.all());
    return all.map(({ address, port }) => `${address}:${port}`);
  }

  async #catchVips(): Promise<void> {
    if (!this.#settings.catchVip || this.#isClosed) return;
    try {
      await this.#ports.catchVips(this.#servers.ports);
      this.#vipProblem = null;
    } catch (error) {
      const why = describeError(error);
      if (this.#vipProblem === null) this.#ports.log('warn', 'local.vip-not-caught', { why });
      this.#vipProblem = `connections to the VIP are not redirected to the local proxy: ${why}`;
    }
  }
}

function hasFailed({ failed }: KnownServer): boolean {
  return failed;
}
