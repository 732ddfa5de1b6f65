/** Replaces DNS names with IP addresses, which is all that the data paths understand. Pure. */
import { isHostName } from '../base/host-name.ts';
import { hostPort, inSubnet, ipFamily, isLoopback, portOf } from '../base/ip.ts';
import type { ApiServers } from '../cluster/api-servers.ts';
import { type BackendDuty, type FrontendDuty, hostOf } from '../cluster/assign.ts';
import type { Member } from '../cluster/state/state.ts';

/** The IP address of a host, which may be one already; null while a name has none. */
export type IpOf = (host: string) => string | null;

/**
 * Picks one of a name's addresses. They are sorted, so that all members pick the same one. A VIP is
 * never picked: as a peer's address it would move to another host, and as a backend's address it
 * would send traffic back to the load balancer.
 */
export function pickAddress(addresses: readonly string[], vips: readonly string[]): string | null {
  const usable = addresses.filter((ip) => !vips.includes(ip) && !isUnroutable(ip));
  const remote = usable.filter((ip) => !isLoopback(ip));
  const candidates = remote.length > 0 ? remote : usable;
  const family = ipFamily(vips[0] ?? '') ?? 4;
  return candidates.find((ip) => ipFamily(ip) === family) ?? candidates[0] ?? null;
}

function isUnroutable(ip: string): boolean {
  return ip === '0.0.0.0' || ip === '::' || inSubnet(ip, 'fe80::', 10);
}

/**
 * Returns a function that replaces the DNS names in a frontend's backend addresses with IP
 * addresses. Each backend keeps its `name`. A backend whose address does not resolve is left out.
 */
export function frontendResolver(
  members: readonly Pick<Member, 'address'>[],
  lookUp: IpOf,
): (frontend: FrontendDuty) => FrontendDuty {
  const known = new Map<string, string | null>();
  const ipOf: IpOf = (host) => {
    if (!known.has(host)) known.set(host, lookUp(host));
    return known.get(host) ?? null;
  };
  const memberIps = new Set(members.map(({ address }) => ipOf(hostOf(address))));
  const isFinal = ({ address, mode }: BackendDuty): boolean =>
    mode === 'masquerade' && ipOf(address) === address;
  return ({ backends, relay, ...frontend }) => ({
    ...frontend,
    // A backend that resolves to a member gets the mode `masquerade`. Any other mode needs the VIP
    // on the backend, which would make that member a second holder.
    backends: backends.every(isFinal)
      ? backends
      : resolveEach(backends, ipOf).map((backend) =>
          memberIps.has(backend.address) ? { ...backend, mode: 'masquerade' } : backend,
        ),
    relay:
      'problem' in relay
        ? relay
        : {
            ...relay,
            hosts: resolveEach(relay.hosts, ipOf),
            awaited: relay.awaited.flatMap((host) => ipOf(host) ?? []),
            ...(relay.unproven && { unproven: resolveEach(relay.unproven, ipOf) }),
          },
  });
}

/**
 * Resolves the names in the list of API servers that is sent to workers. `holdfast local` on a
 * worker can then reach the servers without needing DNS.
 */
export function resolveApiServers(all: ApiServers, ipOf: IpOf): ApiServers {
  const ports = all.ports.map((port) => ({ ...port, servers: resolveEach(port.servers, ipOf) }));
  return { ...all, ports };
}

/** `host:port` with an IP address as its host; null while a name has none. */
export function resolveEndpoint(endpoint: string, ipOf: IpOf): string | null {
  const host = hostOf(endpoint);
  if (!isHostName(host)) return endpoint;
  const ip = ipOf(host);
  return ip === null ? null : hostPort(ip, portOf(endpoint));
}

export function resolveEach<T extends { readonly address: string }>(
  items: readonly T[],
  resolve: (address: string, item: T) => string | null,
): readonly T[] {
  return items.flatMap((item) => {
    const address = resolve(item.address, item);
    return address === null ? [] : [{ ...item, address }];
  });
}
