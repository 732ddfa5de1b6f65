/**
 * Replicated state of what the cluster has obtained from the local network: DHCP leases and UPnP
 * port mappings. Only the leader's LAN client process writes it.
 */
import type { Spec } from '../spec/spec.ts';
import type { ServiceState } from './services.ts';

/** The most DHCP leases for Services. Each control-plane VIP may have a lease in addition. */
export const MAX_DHCP_LEASES = 512;
export const MAX_PORT_MAPPINGS = 256;

export interface DhcpRequest {
  readonly clientId: string;
  /** The pool that the address is for; empty for a control-plane VIP. */
  readonly pool: string;
  /** `namespace/name` of the Service that first needed the lease; empty for a control-plane VIP. */
  readonly service: string;
  /** Selects the interface on which to ask (base/interface-selector.ts); empty for the default. */
  readonly interface: string;
  /** The address to ask for; empty for any. */
  readonly address: string;
  /** If true, only `address` is acceptable, and not another one that the server offers. */
  readonly isFixed: boolean;
  /** Sent to the DHCP server as option 12, so that the server can enter the name in its DNS. */
  readonly hostname?: string;
}

export interface DhcpLease extends DhcpRequest {
  /** Whether a server has granted the lease. Only then may `address` be used. */
  readonly isBound: boolean;
  readonly server: string;
  readonly durationMs: number;
  readonly expiresWallMs: number;
  /** Why the last attempt to obtain or renew it failed; empty if it succeeded. */
  readonly problem: string;
}

export interface MappingRequest {
  readonly service: string;
  readonly pool: string;
  readonly address: string;
  /** `tcp` or `udp`. */
  readonly protocol: string;
  readonly port: number;
}

export interface PortMapping extends MappingRequest {
  /**
   * The UPnP gateway. It is committed to the log before the gateway is asked for the mapping, so
   * that any later leader can remove the mapping.
   */
  readonly gateway: string;
  readonly isMapped: boolean;
  /** Empty if the gateway does not report it. */
  readonly externalAddress: string;
  readonly problem: string;
}

export interface LanRequests {
  readonly leases: readonly DhcpRequest[];
  readonly mappings: readonly MappingRequest[];
}

export interface LanState {
  readonly leases: readonly DhcpLease[];
  readonly mappings: readonly PortMapping[];
}

export const noLan: LanState = { leases: [], mappings: [] };

/** Adds or replaces the given records, and removes others by key. */
export interface SetLan extends LanState {
  readonly type: 'set-lan';
  readonly removedLeases: readonly string[];
  readonly removedMappings: readonly string[];
}

interface State {
  readonly spec: Spec;
  readonly services?: ServiceState;
  readonly lan?: LanState;
}

export function leaseKey({ clientId }: DhcpRequest): string {
  return clientId;
}

export function mappingKey({ address, port, protocol }: MappingRequest): string {
  return `${address}:${port}/${protocol}`;
}

export function withLanChanges(lan: LanState, command: SetLan): LanState {
  return {
    leases: updated(lan.leases, command.leases, command.removedLeases, leaseKey),
    mappings: updated(lan.mappings, command.mappings, command.removedMappings, mappingKey),
  };
}

function updated<T>(
  records: readonly T[],
  put: readonly T[],
  removed: readonly string[],
  keyOf: (record: T) => string,
): T[] {
  const byKey = new Map([...records, ...put].map((record) => [keyOf(record), record]));
  for (const key of removed) byKey.delete(key);
  return [...byKey.values()];
}

/**
 * Frees the Service VIPs that have lost their DHCP lease. This is done here, and not by the
 * controller, because it must happen even while Kubernetes is down.
 */
export function withoutUnleasedAllocations<T extends State>(state: T, before = noLan): T {
  const { spec, services, lan = noLan } = state;
  // Find the pools whose addresses need a lease. A DHCP pool that was removed from the spec keeps
  // its allocations until the controller runs. The spec no longer names such a pool, so it is found
  // through its earlier leases.
  const pools = new Set(before.leases.map(({ pool }) => pool));
  for (const { name, dhcp } of spec.pools ?? []) {
    if (dhcp) pools.add(name);
    else pools.delete(name);
  }
  if (services === undefined || pools.size === 0) return state;
  const leased = new Set(lan.leases.filter(({ isBound }) => isBound).map(({ address }) => address));
  const kept = [...services.allocations].filter(
    ([address, { pool }]) => !pools.has(pool) || leased.has(address),
  );
  if (kept.length === services.allocations.size) return state;
  return { ...state, services: { ...services, allocations: new Map(kept) } };
}

/** The VIPs of the spec that no member may hold, because they need a DHCP lease and have none. */
export function unleasedVips({ spec, lan = noLan }: State): string[] {
  const clientIds = new Map(
    lan.leases.filter((it) => it.isBound).map((it) => [it.address, it.clientId]),
  );
  return spec.vips
    .filter(({ address, dhcp }) => dhcp !== undefined && dhcp.clientId !== clientIds.get(address))
    .map(({ address }) => address);
}
