/** The port that routes the replies of a pool's VIPs through the pool's own gateway. */
import type { IpFamily } from '../base/ip.ts';
import type { LinkAddress } from './ports.ts';

/** The gateway of one pool and IP family, on this host. */
export interface GatewayRoute {
  readonly pool: string;
  /** From 1 to 63. Selects the packet mark and the routing table. */
  readonly slot: number;
  readonly family: IpFamily;
  readonly gateway: string;
  readonly interface: string;
  readonly index: number;
  /** The VIPs, as single addresses and `FIRST-LAST`. */
  readonly ranges: readonly string[];
  /** The link's subnets, whose clients get their replies directly. */
  readonly subnets: readonly LinkAddress[];
  /** Whether this host has an address of the family on the link. */
  readonly hasAddress: boolean;
  /** Whether the members reach each other over the link, as their pods then may. */
  readonly isNodeLink: boolean;
}

export interface GatewayKernel {
  /**
   * Makes the kernel match, whatever a previous agent or another program has left. Changes nothing
   * that is already as wanted. Calls must not overlap.
   */
  apply(routes: readonly GatewayRoute[]): Promise<void>;
  /** Whether the gateway answers ARP or NDP. Null while the kernel is finding out. */
  answers(route: GatewayRoute): boolean | null;
  /** Leaves the rules in place, because connections outlive the agent. */
  close(): void;
}
