/**
 * Finds the pools for which this host would send replies to clients behind a router through a
 * different interface from the one that has the pool's addresses. Pure.
 */
import { ipFamily } from '../../base/ip.ts';
import { gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import { firstAddresses } from '../../cluster/spec/pools.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { ReturnPathProblem } from '../../cluster/status/document.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';

/**
 * Returns at most one problem for each pool and IP family. A routed pool is not checked, because
 * its replies follow the routes to its routers.
 */
export function returnPathProblems(
  { spec, services }: ClusterState,
  places: Pick<PoolInterfaces, 'place' | 'links' | 'otherLinks'>,
): ReturnPathProblem[] {
  const pools = spec.pools?.filter(({ announce }) => announce === undefined) ?? [];
  return pools.flatMap((pool) => {
    const leased = pool.dhcp
      ? [...(services?.allocations.values() ?? [])].filter((it) => it.pool === pool.name)
      : [];
    const addresses = [...firstAddresses(pool), ...leased.map(({ address }) => address)];
    return ([4, 6] as const).flatMap((family) => {
      const uplink = places.links.find(({ defaultRouteOf }) => defaultRouteOf.includes(family));
      if (uplink === undefined || gatewaysOf(pool).some((it) => it.family === family)) return [];
      const [link] = addresses
        .filter((address) => ipFamily(address) === family)
        .filter((address) => !places.otherLinks(address, pool.name).includes(uplink))
        .map((address) => places.place(address, pool.name))
        .flatMap((place) => (place.problem === null && place.interface) || [])
        .filter((name) => name !== uplink.name);
      if (link === undefined) return [];
      return {
        pool: pool.name,
        family,
        interface: link,
        isFault: false,
        message:
          `pool ${pool.name} is on ${link}, but replies to its routed IPv${family} clients ` +
          `leave through ${uplink.name}, where a firewall may drop them`,
        hint: `set the pool's \`gateway\` to the router on ${link}, unless all clients are there`,
      };
    });
  });
}
