/** The allocator's view of DHCP pools: uses the leases that exist, and requests others. Pure. */
import { ipFamily } from '../../base/ip.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import { type DhcpLease, type DhcpRequest, MAX_DHCP_LEASES } from '../../cluster/state/lan.ts';
import type { Service } from './service.ts';

export type KnownLease = Omit<DhcpLease, 'server' | 'durationMs' | 'expiresWallMs'>;

export interface DhcpProblem {
  readonly reason: 'DhcpPending' | 'DhcpFailed';
  readonly message: string;
}

export class DhcpPools {
  readonly #clusterId: string;
  readonly #isUsed: (address: string) => boolean;
  readonly #byClientId: ReadonlyMap<string, KnownLease>;
  readonly #byAddress: ReadonlyMap<string, KnownLease>;
  readonly #requests = new Map<string, DhcpRequest>();
  #free: number;

  constructor(clusterId: string, all: readonly KnownLease[], isUsed: (address: string) => boolean) {
    const leases = all.filter(({ pool }) => pool !== '');
    this.#clusterId = clusterId;
    this.#isUsed = isUsed;
    this.#byClientId = new Map(leases.map((lease) => [lease.clientId, lease]));
    this.#byAddress = new Map(leases.filter((it) => it.isBound).map((it) => [it.address, it]));
    this.#free = MAX_DHCP_LEASES - leases.length;
  }

  contains(pool: PoolSpec, address: string): boolean {
    return this.#byAddress.get(address)?.pool === pool.name;
  }

  /** Requests a lease for the Service, and returns its address once it is bound. */
  addressFor(service: Service, pool: PoolSpec): string | DhcpProblem {
    const request = this.#requestOf(service, pool);
    const lease = this.#byClientId.get(request.clientId);
    if (lease === undefined && this.#free-- <= 0) {
      const message = `Services have at most ${MAX_DHCP_LEASES} DHCP leases; use a static pool`;
      return { reason: 'DhcpFailed', message };
    }
    this.#requests.set(request.clientId, request);
    if (lease?.isBound && lease.pool === pool.name) return lease.address;
    if (lease?.problem) return { reason: 'DhcpFailed', message: lease.problem };
    return { reason: 'DhcpPending', message: 'waiting for a DHCP lease' };
  }

  /** The leases to keep or to obtain, once all addresses are allocated. */
  requests(
    pools: readonly PoolSpec[],
    users: ReadonlyMap<string, readonly Service[]>,
  ): DhcpRequest[] {
    const requests = new Map(this.#requests);
    for (const lease of this.#byAddress.values()) {
      const { isBound: _bound, problem: _problem, hostname: _hostname, ...request } = lease;
      const pool = pools.find(({ name }) => name === request.pool);
      const hostname = users.get(request.address)?.find((it) => it.dhcpHostname)?.dhcpHostname;
      const settings = { interface: pool?.interface ?? '', ...(hostname && { hostname }) };
      if (this.#isUsed(request.address))
        requests.set(request.clientId, { ...request, ...settings });
    }
    return [...requests.values()];
  }

  #requestOf(service: Service, pool: PoolSpec): DhcpRequest {
    const { key, ingress, wroteIngress, dhcpMac, dhcpHostname: hostname } = service;
    const inherited = wroteIngress ? undefined : ingress.find((each) => ipFamily(each) === 4);
    const common = {
      pool: pool.name,
      service: key,
      interface: pool.interface ?? '',
      address: inherited ?? '',
      ...(hostname && { hostname }),
    };
    // For a Service that comes from kube-vip, an annotation names the MAC under which kube-vip
    // leased its address. Use that MAC only to keep the address that is already in the Service's
    // status. Without that restriction, anyone who can annotate a Service could take over another
    // host's lease.
    if (inherited !== undefined && dhcpMac !== undefined && this.#isAvailable(dhcpMac))
      return { ...common, clientId: dhcpMac, isFixed: true };
    // The client ID is derived from the Service's name, but may be taken already. That happens when
    // a Service stops sharing an address, and leaves its first lease to the Services that still use
    // the address. A number is then appended to make a new ID.
    const base = `${this.#clusterId.slice(0, 8)}/${pool.name}/${key}`;
    let clientId = base;
    for (let number = 2; !this.#isAvailable(clientId); number++) clientId = `${base}/${number}`;
    return { ...common, clientId, isFixed: false };
  }

  #isAvailable(clientId: string): boolean {
    const lease = this.#byClientId.get(clientId);
    return !this.#requests.has(clientId) && !(lease?.isBound && this.#isUsed(lease.address));
  }
}
