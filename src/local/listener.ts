/**
 * What `holdfast local run` does: serves each port on loopback from the list of API servers that it
 * has, and now and then asks the members for a newer one. It needs no member to start or to go on.
 */
import type { Server, Socket } from 'node:net';
import type { Clock, Millis, Timer } from '../base/clock.ts';
import { describeError, OperatingError } from '../base/errors.ts';
import type { Fields } from '../base/log-line.ts';
import type { Prng } from '../base/prng.ts';
import type { ApiServers } from '../cluster/api-servers.ts';
import { lead } from './connection.ts';
import { listenAt } from './listening.ts';
import { answers } from './probe.ts';
import { type KnownServer, ServerPool } from './server-pool.ts';
import type { LocalSettings } from './settings.ts';
import type { LocalStatus } from './status.ts';

/** So long may a server that answers, but is not ready, get new connections. */
const askEveryMs: Millis = 60_000;
/** However often clients find no server. */
const askAtMostEveryMs: Millis = 10_000;
const probeEveryMs: Millis = 2_000;

export interface ListenerPorts {
  readonly clock: Clock;
  readonly random: Prng;
  readonly log: (level: 'info' | 'warn', event: string, fields?: Fields) => void;
  /** Asks the members; rejects where none answers, or the token is not valid. */
  readonly ask: (members: readonly string[]) => Promise<ApiServers>;
  /** Keeps the list for the next start. */
  readonly store: (servers: ApiServers) => Promise<void>;
  /** Leads this host's connections to the VIPs here. */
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
  /** When a member told the list, on the wall; null since the start. */
  #toldAt: Millis | null = null;
  #problem: string | null = null;
  #vipProblem: string | null = null;
  #asking: Promise<void> | null = null;
  #askedAt: Millis = Number.NEGATIVE_INFINITY;
  #nextAsk: Timer | null = null;
  #nextProbe: Timer | null = null;
  #isClosed = false;

  constructor(settings: LocalSettings, servers: ApiServers | null, ports: ListenerPorts) {
    this.#settings = settings;
    this.#ports = ports;
    this.#servers = servers ?? { members: [], ports: [] };
    this.#pools = new Map(settings.ports.map((port) => [port, new ServerPool(ports.random)]));
    this.#learn(this.#servers);
  }

  /** Serves from what is known; asks the members then, and does not wait for them. */
  async start(): Promise<void> {
    const { catchVip } = this.#settings;
    const hosts = catchVip ? ['127.0.0.1', '::1'] : ['127.0.0.1'];
    for (const [port, pool] of this.#pools) {
      for (const host of hosts) {
        try {
          this.#sockets.add(await listenAt({ host, port }, (client) => this.#serve(client, pool)));
        } catch (error) {
          // A host may be without IPv6.
          if (host === '127.0.0.1') throw error;
        }
      }
    }
    await this.#catchVips();
    this.refresh();
  }

  /** Asks the members now. */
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
      toldAt: this.#toldAt === null ? null : new Date(this.#toldAt).toISOString(),
      problems: [this.#problem, this.#vipProblem].filter((each) => each !== null),
    };
  }

  /** Takes no more, and ends what stands. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#nextAsk?.cancel();
    this.#nextProbe?.cancel();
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
      // All that is known may have been replaced since.
      if (clock.now() - this.#askedAt >= askAtMostEveryMs) this.refresh();
    });
  }

  #failed(server: KnownServer): void {
    const { address, port } = server;
    if (!server.failed) this.#ports.log('warn', 'local.server-silent', { address, port });
    server.failed = true;
    this.#probeLater();
  }

  /** Only those that did not answer are looked at: clients tell of the others. */
  #probeLater(): void {
    if (this.#nextProbe !== null || this.#isClosed) return;
    const { clock, log } = this.#ports;
    this.#nextProbe = clock.after(probeEveryMs, async () => {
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
    const { ask, clock, log, store, random } = this.#ports;
    const members = new Set([...this.#servers.members, ...this.#settings.members]);
    try {
      const servers = await ask([...members]);
      this.#toldAt = clock.wallNow();
      const isNew = JSON.stringify(servers) !== JSON.stringify(this.#servers);
      if (isNew) this.#learn(servers);
      if (this.#problem !== null || isNew) log('info', 'local.told', { servers: this.#names() });
      this.#problem = null;
      if (isNew) await store(servers);
    } catch (error) {
      const problem = describeError(error);
      if (problem !== this.#problem && !this.#isClosed)
        log('warn', 'local.not-told', { why: problem });
      this.#problem = problem;
    }
    // Somebody may have emptied the firewall since.
    await this.#catchVips();
    if (this.#isClosed) return;
    // Many hosts that were started together do not ask together for ever.
    this.#nextAsk = clock.after(askEveryMs * (0.8 + 0.4 * random()), () => this.refresh());
  }

  #learn(servers: ApiServers): void {
    this.#servers = servers;
    for (const [port, pool] of this.#pools) {
      // Where a cluster serves this port no more, what was known is better than nothing.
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
      const why = error instanceof OperatingError ? error.line : describeError(error);
      if (this.#vipProblem === null) this.#ports.log('warn', 'local.vip-not-caught', { why });
      this.#vipProblem = `connections to the VIP are not redirected to the local proxy: ${why}`;
    }
  }
}

function hasFailed({ failed }: KnownServer): boolean {
  return failed;
}
