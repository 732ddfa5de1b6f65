/**
 * The proxy behind the interface of the kernel's paths: a balancer in this process, with the
 * steering that directs the VIP to it. What the agent does with reports is done here by hand.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { systemClock } from '../../src/base/clock.ts';
import { silentLogger } from '../../src/base/log.ts';
import { prng } from '../../src/base/prng.ts';
import type {
  ForwardBackend,
  ForwardCount,
  Forwarder,
  ForwardPlan,
  IdleLimit,
  Redirect,
} from '../../src/lb/ports.ts';
import { startProxyThread } from '../../src/lb/process/proxy-start.ts';
import type { ProxyCounts, ProxyPlan } from '../../src/lb/tcp/messages.ts';
import type { ProxyThread } from '../../src/lb/tcp/proxy-link.ts';
import { Balancer } from '../../src/lb/worker/balancer.ts';
import type { Assignment, FrontendReport } from '../../src/lb/worker/protocol.ts';
import type { ChosenSteering } from '../../src/linux/create-steering.ts';
import { createDatagramListeners } from '../../src/linux/sockets/datagram-sockets.ts';
import { createListenerSockets, tuneConnection } from '../../src/linux/sockets/stream-sockets.ts';

/** The proxy reports changed counts within this time. */
const COUNTS_MS = 100;
const PATIENCE_MS = 5_000;

type Endpoint = Pick<ForwardPlan, 'address' | 'port'>;

export class ProxyForwarder implements Forwarder {
  /** The interface has no kind for the proxy. */
  readonly kind = 'nftables';
  readonly #steering: ChosenSteering['steering'];
  readonly #listeners: ChosenSteering['listeners'];
  readonly #engine = new ProxyWatch();
  #balancer: Balancer;
  readonly #reports = new Map<string, FrontendReport>();
  /** The last assignment of each frontend. Those without a plan accept no clients. */
  readonly #assignments = new Map<string, Assignment>();
  #changed: () => void = () => undefined;

  constructor({ steering, listeners }: Pick<ChosenSteering, 'steering' | 'listeners'>) {
    this.#steering = steering;
    this.#listeners = listeners;
    this.#balancer = this.#newBalancer();
  }

  unavailable(): null {
    return null;
  }

  async set(plans: readonly ForwardPlan[]): Promise<void> {
    for (const [name, each] of this.#assignments) {
      this.#assignments.set(name, { ...each, carries: false });
    }
    for (const plan of plans) this.#assignments.set(plan.name, assignmentOf(plan));
    this.#balancer.assign([...this.#assignments.values()], true);
    for (const { name, backends } of plans) await this.#report(name, backends.length > 0);
    // Also redirect to closed listeners: without any rule, the kernel would stop translating.
    const redirects: Redirect[] = [];
    for (const { frontend } of this.#assignments.values()) {
      const { name, address, port, protocol } = frontend;
      const toPort = this.#reports.get(name)?.port ?? 0;
      if (toPort > 0) redirects.push({ address, port, protocol, toPort });
    }
    await this.#steering.set(redirects);
  }

  async resetBackend(_frontend: Endpoint, { address, port }: Endpoint): Promise<number> {
    await sleep(COUNTS_MS);
    return this.#engine.resetBackend(address, port);
  }

  endIdle(plan: ForwardPlan, backend: ForwardBackend, limit: IdleLimit): Promise<number> {
    return this.#balancer.endIdle({ frontend: plan.name, backend: backend.name, limit });
  }

  async release(address: string): Promise<number> {
    const counts = await this.counts();
    this.#balancer.release(address);
    return counts.reduce((sum, { connections }) => sum + connections, 0);
  }

  async receive(): Promise<number> {
    return 0;
  }

  async counts(): Promise<readonly ForwardCount[]> {
    await sleep(COUNTS_MS);
    return this.#engine.counts();
  }

  async clear(): Promise<void> {
    await this.#steering.clear();
    this.#balancer.close();
    this.#assignments.clear();
    this.#reports.clear();
    this.#balancer = this.#newBalancer();
  }

  /** Also ends the thread. */
  close(): void {
    this.#balancer.close();
  }

  #newBalancer(): Balancer {
    return new Balancer({
      clock: systemClock(),
      random: prng(1),
      log: silentLogger,
      readFile: () => Promise.reject(new Error('no file is needed')),
      readFileNow: () => '',
      onReport: (reports) => {
        for (const report of reports) this.#reports.set(report.name, report);
        this.#changed();
      },
      onVerdicts: () => undefined,
      onFailure: () => undefined,
      listeners: createListenerSockets(this.#listeners),
      createDatagramListeners,
      maxFlows: 1_000,
      maxHttpClients: 1_000,
      tune: tuneConnection,
      engine: this.#engine.start(),
    });
  }

  /** The report of a frontend whose listener is as it should be. */
  async #report(name: string, serving: boolean): Promise<FrontendReport> {
    const { promise, resolve, reject } = Promise.withResolvers<FrontendReport>();
    const timer = setTimeout(() => reject(new Error(`${name} does not serve`)), PATIENCE_MS);
    this.#changed = () => {
      const report = this.#reports.get(name);
      if (report !== undefined && report.serving === serving && report.port > 0) resolve(report);
    };
    this.#changed();
    return promise.finally(() => clearTimeout(timer));
  }
}

function assignmentOf({ relay: _, ...plan }: ForwardPlan): Assignment {
  return {
    carries: true,
    preferredPort: 0,
    preferred: [],
    frontend: {
      ...plan,
      dataPath: 'proxy',
      prefer: 'any',
      backends: plan.backends.map((backend) => ({ ...backend, draining: false })),
      healthCheck: {
        type: 'none',
        path: '/',
        intervalMs: 1_000,
        timeoutMs: 1_000,
        rise: 2,
        fall: 2,
        expectStatus: 200,
        caFile: null,
        systemTrust: false,
        serverName: null,
      },
      http: null,
    },
  };
}

/** Wraps the proxy thread, and records the messages in both directions. */
class ProxyWatch {
  #thread: ProxyThread | null = null;
  /** All backends ever used, because severing needs their names. */
  readonly #targets = new Map<string, { readonly proxy: number; readonly name: string }>();
  readonly #counts = new Map<number, ProxyCounts>();

  start(): ProxyThread {
    const thread = startProxyThread({
      maxConnections: 9_000,
      onEnd: (reason) => {
        throw new Error(`the relay ended: ${reason}`);
      },
    });
    this.#thread = thread;
    this.#targets.clear();
    this.#counts.clear();
    thread.onMessage((message) => {
      if (message.kind === 'counts') this.#counts.set(message.proxy, message.counts);
    });
    return {
      onMessage: (listener) => thread.onMessage(listener),
      post: (message) => {
        if (message.kind === 'plan') this.#planned(message.proxy, message.plan);
        thread.post(message);
      },
    };
  }

  #planned(proxy: number, { backends }: ProxyPlan): void {
    for (const { name, address, port } of backends) {
      this.#targets.set(`${proxy} ${address} ${port}`, { proxy, name });
    }
  }

  counts(): ForwardCount[] {
    return [...this.#counts].flatMap(([proxy, { backends }]) =>
      [...backends].map(([backend, { open, total }]) => ({
        frontend: String(proxy),
        backend,
        connections: open,
        total,
      })),
    );
  }

  /** How many clients there were to reset. */
  resetBackend(address: string, port: number): number {
    let ended = 0;
    for (const [key, { proxy, name }] of this.#targets) {
      if (!key.endsWith(` ${address} ${port}`)) continue;
      ended += this.#counts.get(proxy)?.backends.get(name)?.open ?? 0;
      this.#thread?.post({ kind: 'reset-backend', proxy, backend: name });
    }
    return ended;
  }
}
