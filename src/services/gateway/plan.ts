/** Derives the routes through the pools' gateways from the spec and this host's links. Pure. */
import { ipFamily } from '../../base/ip.ts';
import { type Gateway, gatewaySlots, gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import { formatRange, parseRange, poolContains } from '../../cluster/spec/pools.ts';
import type { PoolSpec } from '../../cluster/spec/spec.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { GatewayRoute } from '../../vip/gateway.ts';
import { isNear } from '../../vip/interface-choice.ts';
import type { Link } from '../../vip/ports.ts';
import type { PoolInterfaces } from '../holder/pool-interfaces.ts';

const MAX_SUBNETS = 16;

type Places = Pick<PoolInterfaces, 'place' | 'links'>;

/** @param ownAddress the address at which the other members reach this host */
export function gatewayRoutes(
  state: ClusterState,
  places: Places,
  ownAddress: string | null,
): GatewayRoute[] {
  const slots = gatewaySlots(state.spec.pools);
  // The first routing rule that matches applies. An address that a Service retains from one pool
  // may also lie within another pool, and must keep using the former pool's gateway.
  const vips = [...(state.services?.allocations.values() ?? [])];
  const retaining = new Set(vips.flatMap(({ pool, retainedFor }) => (retainedFor ? pool : [])));
  const rankOf = ({ name, deleted }: PoolSpec): number => (deleted || retaining.has(name) ? 0 : 1);
  const pools = state.spec.pools?.toSorted((a, b) => rankOf(a) - rankOf(b)) ?? [];
  return pools.flatMap((pool) =>
    gatewaysOf(pool).flatMap((gateway): GatewayRoute[] => {
      const { family, address, prefixLength } = gateway;
      const ranges = rangesOf(state, pool).filter((it) => ipFamily(firstOf(it)) === family);
      const [slot, link] = [slots.get(pool.name), linkOf(places, pool, ranges, gateway)];
      if (slot === undefined || link === undefined) return [];
      const own = link.addresses.filter((it) => ipFamily(it.address) === family);
      const subnets = [...(prefixLength === null ? [] : [{ address, prefixLength }]), ...own]
        .filter((it) => it.prefixLength < (family === 4 ? 32 : 128))
        .slice(0, MAX_SUBNETS);
      return [
        {
          pool: pool.name,
          slot,
          family,
          gateway: address,
          ranges,
          subnets,
          interface: link.name,
          index: link.index,
          hasAddress: own.length > 0,
          isNodeLink: link.addresses.some((it) => it.address === ownAddress),
        },
      ];
    }),
  );
}

function rangesOf({ services }: ClusterState, pool: PoolSpec): readonly string[] {
  const hasRanges = !pool.dhcp && !pool.deleted;
  const ranges = hasRanges ? pool.addresses.flatMap((text) => parseRange(text) ?? []) : [];
  // A Service may retain an address that has been removed from the pool's ranges.
  const others = [...(services?.allocations.values() ?? [])].filter(
    (vip) => vip.pool === pool.name && !(hasRanges && poolContains(pool, vip.address)),
  );
  return [...ranges.map(formatRange), ...others.map(({ address }) => address)];
}

const firstOf = (range: string): string => range.split('-')[0] ?? '';

/**
 * Returns the link on which the pool's addresses are. If they are on several links, returns the
 * link whose subnet contains the gateway.
 */
function linkOf(
  places: Places,
  pool: PoolSpec,
  ranges: readonly string[],
  gateway: Gateway,
): Link | undefined {
  // Look up the interface for both ends of each range. One end alone is not enough, because it may
  // be this host's own address, for which `place` returns no interface.
  const ends = ranges.flatMap((range) => range.split('-'));
  const names = new Set(ends.map((address) => places.place(address, pool.name).interface));
  const links = places.links.filter(({ name }) => names.has(name));
  return links.find((link) => isNear(gateway.address, link)) ?? links[0];
}
