/**
 * Finds the pools for which this host's reverse path filter (`rp_filter`) drops the packets of
 * clients behind a router. Only IPv4 is checked, because IPv6 has no such setting.
 */
import { ipFamily } from '../../base/ip.ts';
import { gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import { firstAddresses } from '../../cluster/spec/pools.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { ReversePathProblem } from '../../cluster/status/document.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';

const STRICT = 1;

/**
 * In strict mode, `rp_filter` drops a packet if the route back to its source uses another link than
 * the one on which it arrived. An `ip rule` that routes replies from the VIP through the right link
 * does not help, because the kernel makes the check after DNAT has replaced the VIP. Loose mode
 * normally avoids the drop, except on a link without an IPv4 address, where it acts like strict
 * mode (`__fib_validate_source`).
 *
 * @param rpFilterOf returns the value of `rp_filter` that is in effect on a link
 */
export function reversePathProblems(
  { spec, services }: ClusterState,
  places: Pick<PoolInterfaces, 'place' | 'links'>,
  rpFilterOf: (link: string) => number,
): ReversePathProblem[] {
  const uplink = places.links.find(({ defaultRouteOf }) => defaultRouteOf.includes(4));
  if (uplink === undefined) return [];
  return (spec.pools ?? []).flatMap((pool) => {
    if (gatewaysOf(pool).some(({ family }) => family === 4)) return [];
    const leased = pool.dhcp
      ? [...(services?.allocations.values() ?? [])].filter((it) => it.pool === pool.name)
      : [];
    const names = [...firstAddresses(pool), ...leased.map(({ address }) => address)]
      .filter((address) => ipFamily(address) === 4)
      .map((address) => places.place(address, pool.name))
      .flatMap((place) => (place.isRouted ? [] : place.interface));
    return places.links.flatMap(({ name, addresses, defaultRouteOf }) => {
      if (!names.includes(name) || defaultRouteOf.includes(4)) return [];
      const value = rpFilterOf(name);
      const hasAddress = addresses.some(({ address }) => ipFamily(address) === 4);
      if (hasAddress ? value !== STRICT : value === 0) return [];
      // sysctl writes the dot in a VLAN's name as a slash.
      const setting = `net.ipv4.conf.${name.replaceAll('.', '/')}.rp_filter`;
      return {
        pool: pool.name,
        interface: name,
        message:
          `rp_filter is ${value} on ${name}${hasAddress ? '' : ', which has no IPv4 address'}, ` +
          `and the default route uses ${uplink.name}, ` +
          `so routed clients of pool ${pool.name} are dropped`,
        hint: hasAddress
          ? `set ${setting} to 2, or set the pool's \`gateway\``
          : `set ${setting} and net.ipv4.conf.all.rp_filter to 0, or set the pool's \`gateway\``,
      };
    });
  });
}
