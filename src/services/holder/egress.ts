/** Derives the source NAT of the Service VIPs that this host holds. Pure. */
import { ipFamily } from '../../base/ip.ts';
import { gatewaySlots, gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { Link } from '../../vip/ports.ts';
import type { EgressRule } from '../../vip/responder.ts';
import type { PoolPlaces } from './pool-places.ts';

export class EgressVips {
  #allocations: ReadonlyMap<string, Allocation> | undefined;
  /** Those with egress. Cached, because {@link rules} runs with each renewal and each claim. */
  #vips: readonly Allocation[] = [];

  rules(
    { spec, services }: ClusterState,
    places: PoolPlaces | null,
    holds: (address: string) => boolean,
  ): EgressRule[] {
    if (services?.allocations !== this.#allocations) {
      this.#allocations = services?.allocations;
      this.#vips = [...(this.#allocations?.values() ?? [])].filter(({ egress }) => egress);
    }
    return this.#vips.flatMap(({ address, pool, services: uses, egress }) => {
      if (places === null || !egress?.pods.length || !holds(address)) return [];
      const { interface: own, isRouted } = places.place(address, pool);
      if (own === null) return [];
      const others = isRouted
        ? places.links.filter(({ isUplink }) => isUplink)
        : places.otherLinks(address, pool);
      const interfaces = [...new Set([own, ...others.map(({ name }) => name)])];
      const rule = { ...egress, address, interfaces, ports: uses.flatMap(({ ports }) => ports) };
      const gatewaySlot = slotOf(spec.pools, pool, address);
      return gatewaySlot === undefined ? rule : { ...rule, gatewaySlot };
    });
  }
}

/** Undefined unless the pool has a gateway in the address's family. */
function slotOf(
  pools: ClusterState['spec']['pools'],
  name: string,
  address: string,
): number | undefined {
  const gateways = gatewaysOf(pools?.find((pool) => pool.name === name) ?? {});
  const hasGateway = gateways.some(({ family }) => family === ipFamily(address));
  return hasGateway ? gatewaySlots(pools).get(name) : undefined;
}

/** The VIPs whose pods' connections would leave untranslated if they followed the default route. */
export function bypassedVips(
  rules: readonly EgressRule[],
  { spec, services }: ClusterState,
  links: readonly Link[],
): string[] {
  return rules.flatMap(({ address, interfaces }) => {
    const family = address.includes(':') ? 6 : 4;
    const name = services?.allocations.get(address)?.pool;
    const gateways = gatewaysOf(spec.pools?.find((pool) => pool.name === name) ?? {});
    if (gateways.some((gateway) => gateway.family === family)) return [];
    const routed = links.filter(({ defaultRouteOf }) => defaultRouteOf.includes(family));
    const isBypassed = routed.length > 0 && !routed.some(({ name }) => interfaces.includes(name));
    return isBypassed ? address : [];
  });
}
