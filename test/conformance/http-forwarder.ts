/**
 * The data path `http` behind the interface of the kernel's paths: its proxy and its listener in
 * this process, with the steering that directs the VIP to them.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { systemClock } from '../../src/base/clock.ts';
import { silentLogger } from '../../src/base/log.ts';
import { HttpProxy } from '../../src/lb/http/proxy.ts';
import type {
  ForwardBackend,
  ForwardCount,
  Forwarder,
  ForwardPlan,
  IdleLimit,
  Redirect,
} from '../../src/lb/ports.ts';
import type { ProxyCounts } from '../../src/lb/tcp/messages.ts';
import type { Fd } from '../../src/lb/tcp/sockets.ts';
import { Listener } from '../../src/lb/worker/listener.ts';
import { createSteering } from '../../src/linux/create-steering.ts';
import { createListenerSockets, tuneConnection } from '../../src/linux/sockets/stream-sockets.ts';

/** The end of a client's connection is known here within this time. */
const COUNTS_MS = 100;

type Endpoint = Pick<ForwardPlan, 'address' | 'port'>;

export class HttpForwarder implements Forwarder {
  /** The interface has no kind for HTTP. */
  readonly kind = 'nftables';
  readonly #chosen = createSteering();
  readonly #steering = this.#chosen.steering;
  /** By name. Frontends without a plan accept no clients. */
  readonly #frontends = new Map<string, HttpFrontend>();

  unavailable(): null {
    return null;
  }

  async set(plans: readonly ForwardPlan[]): Promise<void> {
    const planned = new Set(plans.map(({ name }) => name));
    for (const [name, frontend] of this.#frontends) if (!planned.has(name)) frontend.shut();
    for (const plan of plans) {
      const known = this.#frontends.get(plan.name);
      if (known === undefined)
        this.#frontends.set(plan.name, new HttpFrontend(plan, this.#chosen.listeners));
      else known.follow(plan);
    }
    // Also redirect to closed listeners: without any rule, the kernel would stop translating.
    await this.#steering.set([...this.#frontends.values()].map((each) => each.redirect()));
  }

  async resetBackend(frontend: Endpoint, backend: Endpoint): Promise<number> {
    await sleep(COUNTS_MS);
    return this.#at(frontend.address).reduce((sum, each) => sum + each.resetBackend(backend), 0);
  }

  async endIdle(plan: ForwardPlan, backend: ForwardBackend, limit: IdleLimit): Promise<number> {
    return this.#frontends.get(plan.name)?.endIdle(backend.name, limit) ?? 0;
  }

  async release(address: string): Promise<number> {
    await sleep(COUNTS_MS);
    return this.#at(address).reduce((sum, each) => sum + each.reset(), 0);
  }

  async receive(): Promise<number> {
    return 0;
  }

  async counts(): Promise<readonly ForwardCount[]> {
    await sleep(COUNTS_MS);
    return [...this.#frontends.values()].flatMap((each) => each.counts());
  }

  async clear(): Promise<void> {
    await this.#steering.clear();
    for (const frontend of this.#frontends.values()) frontend.close();
    this.#frontends.clear();
  }

  #at(vip: string): HttpFrontend[] {
    return [...this.#frontends.values()].filter(({ plan }) => plan.address === vip);
  }
}

class HttpFrontend {
  plan: ForwardPlan;
  readonly #proxy: HttpProxy;
  readonly #listener: Listener;
  /** All backends ever used, because severing needs their names. */
  readonly #names = new Map<string, string>();
  #counts: ProxyCounts | null = null;

  constructor(plan: ForwardPlan, listeners: Fd | null) {
    this.plan = plan;
    const noFile = (): never => {
      throw new Error('no file is needed');
    };
    this.#proxy = new HttpProxy(
      {
        failed: () => undefined,
        counted: (counts) => {
          this.#counts = counts;
        },
      },
      {
        clock: systemClock(),
        log: silentLogger,
        options: { tls: null, backendTls: null },
        readFile: noFile,
        readFileNow: noFile,
        maxClients: 1_000,
        tune: tuneConnection,
      },
    );
    this.#listener = new Listener({
      preferredPort: 0,
      mayMove: true,
      sockets: createListenerSockets(listeners),
      proxy: this.#proxy,
      onError: (error) => {
        throw error;
      },
    });
    this.#listener.claim();
    this.follow(plan);
  }

  follow(plan: ForwardPlan): void {
    this.plan = plan;
    const { scheduler, backends } = plan;
    for (const { name, address, port } of backends) this.#names.set(`${address} ${port}`, name);
    this.#proxy.plan({
      scheduler,
      backends: backends.map(({ mode: _, ...backend }) => ({ ...backend, preferred: true })),
    });
    if (backends.length > 0) this.#listener.open();
    else this.#listener.shut();
  }

  redirect(): Redirect {
    const { address, port, protocol } = this.plan;
    return { address, port, protocol, toPort: this.#listener.port };
  }

  counts(): ForwardCount[] {
    const { backends, servers = backends } = this.plan;
    return servers.map(({ name }) => ({
      frontend: this.plan.name,
      backend: name,
      connections: this.#openTo(name),
      total: this.#counts?.backends.get(name)?.total ?? 0,
    }));
  }

  /** How many clients there were to reset. */
  resetBackend({ address, port }: Endpoint): number {
    const name = this.#names.get(`${address} ${port}`) ?? '';
    const open = this.#openTo(name);
    this.#proxy.resetBackend(name);
    return open;
  }

  endIdle(name: string, limit: IdleLimit): Promise<number> {
    return this.#proxy.endIdle(name, limit);
  }

  /** The same, of all backends. */
  reset(): number {
    const { clients = 0 } = this.#counts ?? {};
    this.#proxy.resetClients();
    return clients;
  }

  shut(): void {
    this.#listener.shut();
  }

  close(): void {
    this.#listener.close();
    this.#proxy.resetClients();
    this.#proxy.leave();
  }

  #openTo(name: string): number {
    return this.#counts?.backends.get(name)?.open ?? 0;
  }
}
