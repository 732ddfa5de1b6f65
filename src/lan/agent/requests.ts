/** Which DHCP leases and port mappings the cluster needs. Pure. */
import { nowhere } from '../../base/interface-selector.ts';
import { type DhcpRequest, type LanRequests, noLan } from '../../cluster/state/lan.ts';
import { isServiceVip, noServices } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';

/**
 * Returns the DHCP leases and port mappings that the spec's VIPs and the Services need.
 * @param ofServices what the Services need, or null while this leader's Service controller has not
 *   seen all Services yet. With null, the Services keep the leases and mappings in `state`.
 */
export function wantedBy(state: ClusterState, ofServices: LanRequests | null): LanRequests {
  const { spec, kubernetes, services, lan = noLan } = state;
  const requests: LanRequests = kubernetes === undefined ? noLan : (ofServices ?? lan);
  const pools = new Map(spec.pools?.map((pool) => [pool.name, pool]));
  const ofVips = spec.vips.flatMap(({ address, dhcp, interface: link }): DhcpRequest[] => {
    const selector = link === null || link === nowhere ? '' : link;
    const request = { pool: '', service: '', interface: selector, address, isFixed: true };
    return dhcp === undefined ? [] : [{ ...request, clientId: dhcp.clientId }];
  });
  const vipIds = new Set(ofVips.map(({ clientId }) => clientId.toLowerCase()));
  const ofPools = requests.leases
    .filter(({ pool, clientId }) => pools.get(pool)?.dhcp && !vipIds.has(clientId))
    .map(({ hostname, ...request }) => (hostname ? { ...request, hostname } : request));
  return {
    leases: [...ofVips, ...ofPools],
    mappings: requests.mappings.filter(
      ({ pool, address }) => pools.get(pool)?.upnp && services?.allocations.has(address),
    ),
  };
}

/**
 * The leased addresses that are still a Service VIP or the target of a port mapping. Their leases
 * must not be released yet, or the DHCP server could give them to another host.
 */
export function leasesInUse({ services = noServices, lan = noLan }: ClusterState): string[] {
  const forwarded = new Set(lan.mappings.map(({ address }) => address));
  return lan.leases
    .map(({ address }) => address)
    .filter((address) => isServiceVip(services, address) || forwarded.has(address));
}
