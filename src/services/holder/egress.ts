/**
 * With *egress*, the pods of a Service make their outgoing connections from the Service's VIP, so
 * that a partner's firewall can allow that one address. The VIP's holder does this by source NAT.
 * This file derives the NAT rules for the VIPs that this host holds. Pure.
 */
import { ipFamily } from '../../base/ip.ts';
import { gatewaySlots, gatewaysOf } from '../../cluster/spec/pool-gateway.ts';
import type { Allocation } from '../../cluster/state/services.ts';
import type { ClusterState } from '../../cluster/state/state.ts';
import type { Link } from '../../vip/ports.ts';
import type { EgressRule } from '../../vip/responder.ts';
import type { PoolInterfaces } from './pool-interfaces.ts';

export class EgressVips {
  /** The Service VIPs of the cluster, as of the last call of {@link rules}. */
  #allocations: ReadonlyMap<string, Allocation> | undefined;
  /**
   * Those of `#allocations` that have egress. The list is cached because {@link rules} runs for
   * every heartbeat, and a cluster may have thousands of VIPs.
   */
  #vips: readonly Allocation[] = [];

  rules(
    { spec, services }: ClusterState,
    places: PoolInterfaces | null,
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

/**
 * The number that selects the routing table of the pool's own gateway. Undefined if the pool has no
 * gateway in the address's IP family.
 */
function slotOf(
  pools: ClusterState['spec']['pools'],
  name: string,
  address: string,
): number | undefined {
  const gateways = gatewaysOf(pools?.find((pool) => pool.name === name) ?? {});
  const hasGateway = gateways.some(({ family }) => family === ipFamily(address));
  return hasGateway ? gatewaySlots(pools).get(name) : undefined;
}

/**
 * The VIPs whose egress does not work for destinations behind the default route. A VIP's NAT rule
 * applies only to packets that leave through that VIP's interfaces. If the VIP is on eth1 and the
 * default route uses eth0, the pods' connections leave without the VIP as their source. A pool with
 * its own gateway does not have this problem.
 */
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
