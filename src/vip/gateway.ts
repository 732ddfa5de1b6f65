/**
 * The interface to the kernel for a pool that has a gateway of its own.
 *
 * Suppose that a pool is on a DMZ VLAN, while n1's default route leads to the office network.
 * Replies from the pool's VIPs must go back through the DMZ's router. So n1 marks those packets,
 * and routes them by a separate routing table, whose default route is the pool's gateway.
 */
import type { IpFamily } from '../base/ip.ts';
import type { LinkAddress } from './ports.ts';

/** The gateway of one pool and IP family, on this host. */
export interface GatewayRoute {
  readonly pool: string;
  /** A number from 1 to 63, from which the packet mark and the routing table's number follow. */
  readonly slot: number;
  readonly family: IpFamily;
  readonly gateway: string;
  readonly interface: string;
  readonly index: number;
  /** The VIPs, as single addresses and `FIRST-LAST`. */
  readonly ranges: readonly string[];
  /**
   * The subnets on the interface. Clients in them get their replies directly, not by the gateway.
   */
  readonly subnets: readonly LinkAddress[];
  /** Whether this host has an address of the family on the link. */
  readonly hasAddress: boolean;
  /**
   * Whether the members reach each other over this interface. If so, traffic between pods on
   * different nodes may use the interface too.
   */
  readonly isNodeLink: boolean;
}

/** What the kernel's rules and routes show about a route. */
export interface RouteFacts {
  readonly route: GatewayRoute;
  /**
   * Whether this host knows the link's subnet, from the pool, an address or a route. Without the
   * subnet, it cannot tell which clients to answer directly.
   */
  readonly hasSubnet: boolean;
  /**
   * A routing rule of another program that also matches the packet marks of this pool; null if
   * there is none.
   */
  readonly clashingRule: string | null;
}

export interface GatewayKernel {
  /**
   * Makes the kernel's rules and routes match `routes`, whatever a previous agent or another
   * program has left there. What is already correct is not touched. Calls must not overlap.
   */
  apply(routes: readonly GatewayRoute[]): Promise<readonly RouteFacts[]>;
  /**
   * Whether the kernel knows the gateway's MAC address. If not, this makes the kernel ask for it.
   *
   * @param confirms makes the kernel ask even for a gateway that it knows. The kernel does not
   *   check an unused entry by itself, so a dead gateway would otherwise go unnoticed.
   */
  answers(route: GatewayRoute, confirms?: boolean): boolean;
  /** Leaves the rules in place, because connections outlive the agent. */
  close(): void;
}
