/** Adds, renews and removes the cluster's port mappings, one request at a time. */
import type { Clock, Millis } from '../../base/clock.ts';
import { describeError, OperatingError } from '../../base/errors.ts';
import { type MappingRequest, mappingKey, type PortMapping } from '../../cluster/state/lan.ts';
import type { Link } from '../../vip/ports.ts';
import type { LanConfig } from '../protocol.ts';
import type { Gateway } from './gateway.ts';

const LEASE_MS: Millis = 600_000;
/**
 * Mappings are renewed long before they expire (`LEASE_MS`), because a gateway forgets its mappings
 * when it restarts.
 */
const RENEWAL_MS: Millis = 60_000;
const RETRY_MS: Millis = 10_000;

export type GatewayPort = Pick<Gateway, keyof Gateway>;

export interface MappingsDeps {
  readonly clock: Clock;
  readonly config: () => LanConfig;
  readonly linkOf: (request: MappingRequest) => Link;
  readonly findGateway: (link: Link) => Promise<GatewayPort>;
  readonly onChange: () => void;
}

interface Entry {
  mapping: PortMapping;
  dueAt: Millis;
  unwantedSince: Millis | null;
}

export class Mappings {
  readonly #deps: MappingsDeps;
  readonly #entries = new Map<string, Entry>();
  /** The gateway that was found on each interface, by the interface's name. */
  readonly #gateways = new Map<string, GatewayPort>();
  /**
   * The last failure to use a gateway, by interface name. Until `until`, all mappings on that
   * interface fail at once with the same error, instead of each waiting for a timeout.
   */
  readonly #outages = new Map<string, { readonly error: unknown; readonly until: Millis }>();
  #isBusy = false;

  constructor(deps: MappingsDeps) {
    this.#deps = deps;
    for (const mapping of deps.config().committed.mappings) this.#add(mapping);
  }

  /** The current mappings, which the agent copies into the replicated state. */
  records(): PortMapping[] {
    return [...this.#entries.values()].map(({ mapping }) => mapping);
  }

  /**
   * Starts the next request to a gateway, if one is due. Removals come first, because a new mapping
   * may need the port that they free.
   */
  step(): void {
    if (this.#isBusy) return;
    const { clock, config } = this.#deps;
    const now = clock.now();
    this.#followRequests(now);
    const committed = new Map(
      config().committed.mappings.map((it) => [mappingKey(it), it.gateway]),
    );
    const [next] = [...this.#entries]
      .filter(([key, { mapping, dueAt }]) => dueAt <= now && committed.get(key) === mapping.gateway)
      .map(([, entry]) => entry)
      .sort((a, b) => a.dueAt - b.dueAt);
    if (next !== undefined) void this.#attempt(next);
  }

  #add(mapping: PortMapping): void {
    const dueAt = this.#deps.clock.now();
    this.#entries.set(mappingKey(mapping), { mapping, dueAt, unwantedSince: null });
  }

  #followRequests(now: Millis): void {
    const requests = new Map(this.#deps.config().wanted.mappings.map((it) => [mappingKey(it), it]));
    for (const [key, request] of requests) {
      const entry = this.#entries.get(key);
      if (entry === undefined) {
        this.#add({ ...request, gateway: '', isMapped: false, externalAddress: '', problem: '' });
        continue;
      }
      entry.mapping = { ...entry.mapping, service: request.service, pool: request.pool };
      entry.unwantedSince = null;
    }
    for (const [key, entry] of this.#entries) {
      if (requests.has(key)) continue;
      if (entry.unwantedSince === null) entry.dueAt = Number.MIN_SAFE_INTEGER;
      entry.unwantedSince ??= now;
      const hasExpired = now - entry.unwantedSince > LEASE_MS;
      if (entry.mapping.gateway === '' || hasExpired) this.#entries.delete(key);
    }
  }

  async #attempt(entry: Entry): Promise<void> {
    const { clock, linkOf, onChange } = this.#deps;
    this.#isBusy = true;
    try {
      await this.#withGateway(linkOf(entry.mapping), (gateway) => this.#update(entry, gateway));
    } catch (error) {
      const prefix = entry.unwantedSince === null ? '' : 'cannot remove the mapping: ';
      entry.mapping = { ...entry.mapping, problem: prefix + describeError(error) };
      entry.dueAt = clock.now() + RETRY_MS;
    }
    this.#isBusy = false;
    onChange();
  }

  async #update(entry: Entry, gateway: GatewayPort): Promise<void> {
    const { mapping } = entry;
    if (entry.unwantedSince !== null) {
      await gateway.unmap(mapping);
      this.#entries.delete(mappingKey(mapping));
    } else if (mapping.gateway !== gateway.address) {
      entry.mapping = { ...mapping, gateway: gateway.address, isMapped: false };
    } else {
      await gateway.map(mapping, LEASE_MS / 1_000);
      const externalAddress = await gateway.externalAddress();
      entry.mapping = { ...mapping, externalAddress, isMapped: true, problem: '' };
      entry.dueAt = this.#deps.clock.now() + RENEWAL_MS;
    }
  }

  async #withGateway(link: Link, action: (gateway: GatewayPort) => Promise<void>): Promise<void> {
    const { clock, findGateway } = this.#deps;
    const outage = this.#outages.get(link.name);
    if (outage !== undefined && clock.now() < outage.until) throw outage.error;
    try {
      const gateway = this.#gateways.get(link.name) ?? (await findGateway(link));
      this.#gateways.set(link.name, gateway);
      await action(gateway);
    } catch (error) {
      if (error instanceof OperatingError) throw error;
      this.#gateways.delete(link.name);
      this.#outages.set(link.name, { error, until: clock.now() + RETRY_MS });
      throw error;
    }
  }
}
