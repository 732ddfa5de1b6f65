/** Replaces DNS names with IP addresses, which is all that the data paths understand. Pure. */
import { isHostName } from '../base/host-name.ts';
import { hostPort, inSubnet, ipFamily, isLoopback, portOf } from '../base/ip.ts';
import { type BackendDuty, type FrontendDuty, hostOf } from '../cluster/assign.ts';
import { MAX_STATIC_BACKENDS } from '../cluster/spec/defaults.ts';
import type { Member } from '../cluster/state/state.ts';

/** The IP address of a host, which may be one already; null while a name has none. */
export type IpOf = (host: string) => string | null;

/** The usable addresses of a DNS name, other than the one that {@link IpOf} returns. */
export type OtherIpsOf = (host: string) => readonly string[];

/** Picks one of a name's addresses. They are sorted, so that all members pick the same one. */
export function pickAddress(addresses: readonly string[], vips: readonly string[]): string | null {
  return usableAddresses(addresses, vips)[0] ?? null;
}

/**
 * The addresses that a name stands for. They have one family, because an A and an AAAA record
 * usually name the same server. A VIP is never among them: as a peer's address it would move to
 * another host, and as a backend's address it would send traffic back to the load balancer.
 */
export function usableAddresses(
  addresses: readonly string[],
  vips: readonly string[],
): readonly string[] {
  const usable = addresses.filter((ip) => !vips.includes(ip) && !isUnroutable(ip));
  const remote = usable.filter((ip) => !isLoopback(ip));
  const candidates = remote.length > 0 ? remote : usable;
  const family = ipFamily(vips[0] ?? '') ?? 4;
  const ofFamily = candidates.filter((ip) => ipFamily(ip) === family);
  return ofFamily.length > 0 ? ofFamily : candidates;
}

function isUnroutable(ip: string): boolean {
  return ip === '0.0.0.0' || ip === '::' || inSubnet(ip, 'fe80::', 10);
}

/**
 * Returns a function that replaces the DNS names in a frontend's backend addresses with IP
 * addresses. Each backend keeps its `name`. A backend whose address does not resolve is left out.
 * A name with several addresses gives one backend for each.
 */
export function frontendResolver(
  members: readonly Pick<Member, 'address'>[],
  lookUp: IpOf,
  lookUpOthers: OtherIpsOf,
): (frontend: FrontendDuty) => FrontendDuty {
  const known = new Map<string, string | null>();
  const ipOf: IpOf = (host) => {
    if (!known.has(host)) known.set(host, lookUp(host));
    return known.get(host) ?? null;
  };
  const memberHosts = new Set(members.map(({ address }) => hostOf(address)));
  const memberIps = new Set([...memberHosts].map(ipOf));
  // A member is one server, however many addresses its name has.
  const otherIpsOf: OtherIpsOf = (host) => (memberHosts.has(host) ? [] : lookUpOthers(host));
  const resolveBackends = (
    backends: readonly BackendDuty[],
    { type }: FrontendDuty['healthCheck'],
  ): readonly BackendDuty[] => {
    const resolved = resolveEach(backends, ipOf);
    // A name may also list an address at which nothing serves, such as that of a second NIC. Only
    // a health check keeps clients away from that address.
    if (type === 'none') return resolved;
    return [...resolved, ...furtherBackends(backends, resolved, otherIpsOf)];
  };
  const isFinal = ({ address, mode }: BackendDuty): boolean =>
    mode === 'masquerade' && ipOf(address) === address;
  return ({ backends, relay, ...frontend }) => ({
    ...frontend,
    // A backend that resolves to a member gets the mode `masquerade`. Any other mode needs the VIP
    // on the backend, which would make that member a second holder.
    backends: backends.every(isFinal)
      ? backends
      : resolveBackends(backends, frontend.healthCheck).map((backend) =>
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
 * The backends for the second and later addresses of DNS names, each with the settings of its
 * name's backend. The data paths need each endpoint to be listed once, and their number is limited.
 */
function furtherBackends(
  declared: readonly BackendDuty[],
  resolved: readonly BackendDuty[],
  otherIpsOf: OtherIpsOf,
): readonly BackendDuty[] {
  const endpoints = new Set(resolved.map(({ address, port }) => hostPort(address, port)));
  const further: BackendDuty[] = [];
  for (const backend of declared) {
    // The mode `direct` works only on the VIP's link. The address of a server's second NIC would
    // pass the routed health check, and its clients would get no reply.
    if (backend.mode === 'direct') continue;
    for (const address of otherIpsOf(backend.address)) {
      if (resolved.length + further.length >= MAX_STATIC_BACKENDS) return further;
      const endpoint = hostPort(address, backend.port);
      if (endpoints.has(endpoint)) continue;
      endpoints.add(endpoint);
      further.push({ ...backend, name: `${backend.name}/${address}`, address });
    }
  }
  return further;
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
