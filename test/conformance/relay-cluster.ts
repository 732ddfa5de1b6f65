/**
 * The relays of all hosts as one forwarder: each host gets the same plans, with every server among
 * the members, and counts its own server's connections.
 */
import type {
  ForwardBackend,
  ForwardCount,
  Forwarder,
  ForwardPlan,
  IdleLimit,
  RelayMember,
  RelayPlan,
} from '../../src/lb/ports.ts';
import type { Hosts } from './forwarder-world.ts';
import { newRelay, type RelayRequest } from './relay-station.ts';

export class RelayCluster implements Forwarder {
  readonly kind = 'relay';
  readonly #hosts: Hosts;
  readonly #holder = newRelay(true);
  /** Every server that was ever in a plan, by its endpoint. */
  readonly #servers = new Map<string, ForwardBackend>();

  readonly #gone = new Set<string>();
  #plans: readonly ForwardPlan[] = [];
  /** The other hosts get no updates. */
  isBehind = false;

  constructor(hosts: Hosts) {
    this.#hosts = hosts;
  }

  unavailable(): string | null {
    return this.#holder.unavailable();
  }

  async set(plans: readonly ForwardPlan[]): Promise<void> {
    this.#plans = plans;
    for (const { backends } of plans) {
      for (const each of backends) this.#servers.set(`${each.address} ${each.port}`, each);
    }
    const relayed = plans.map((plan) => ({ ...plan, relay: this.#relayOf(plan) }));
    await this.#holder.set(relayed);
    if (!this.isBehind) await this.#all({ what: 'set', plans: relayed });
  }

  /** An unresponsive server is no longer tried, even if it has connections. */
  async resetBackend(plan: ForwardPlan, backend: ForwardBackend): Promise<number> {
    this.#gone.add(backend.name);
    await this.set(this.#plans);
    this.#gone.clear();
    const others = await this.#all<number>({ what: 'resetBackend', plan, backend });
    return others.reduce((sum, each) => sum + each, await this.#holder.resetBackend(plan, backend));
  }

  async endIdle(plan: ForwardPlan, backend: ForwardBackend, limit: IdleLimit): Promise<number> {
    let ended = await this.#holder.endIdle(plan, backend, limit);
    for (const name of this.#hosts.names) {
      const rest = { ...limit, connections: limit.connections - ended };
      const request: RelayRequest = { what: 'endIdle', plan, backend, limit: rest };
      ended += await this.#hosts.do<number>(name, 'relay', request);
    }
    return ended;
  }

  release(address: string): Promise<number> {
    return this.#holder.release(address);
  }

  receive(address: string): Promise<number> {
    return this.#holder.receive(address);
  }

  async counts(): Promise<readonly ForwardCount[]> {
    const others = await this.#all<readonly ForwardCount[]>({ what: 'counts' });
    const sums = new Map<string, ForwardCount>();
    for (const each of [await this.#holder.counts(), ...others].flat()) {
      const key = `${each.frontend} ${each.backend}`;
      const { connections, total } = sums.get(key) ?? { connections: 0, total: 0 };
      const added = { connections: connections + each.connections, total: total + each.total };
      sums.set(key, { ...each, ...added });
    }
    return [...sums.values()];
  }

  async clear(): Promise<void> {
    await this.#holder.clear();
    await this.#all({ what: 'clear' });
  }

  /** Of all hosts but the holder. */
  async loseRules(): Promise<void> {
    await this.#all({ what: 'lose rules' });
  }

  #all<T>(request: RelayRequest): Promise<readonly T[]> {
    return Promise.all(this.#hosts.names.map((name) => this.#hosts.do<T>(name, 'relay', request)));
  }

  #relayOf(plan: ForwardPlan): RelayPlan {
    const isV6 = plan.address.includes(':');
    const members = [...this.#servers.values()]
      .filter(({ address }) => address.includes(':') === isV6)
      .map((server): RelayMember => {
        const planned = plan.backends.find(({ name }) => name === server.name);
        return {
          ...server,
          ...planned,
          fresh: planned !== undefined,
          alive: !this.#gone.has(server.name),
        };
      });
    const macs = ['holder', 'b1', 'b2', 'b3'].map((name) => this.#hosts.macOf(name));
    return { link: 'eth0', leads: true, ownFirst: false, members, macs };
  }
}
