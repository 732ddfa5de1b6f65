/**
 * Finds the *uplinks*, the interfaces on which routed traffic can arrive: those with a default
 * route, or a route to a BGP peer or a voter. The fence for routed VIPs is attached only to these.
 * Pods reach the VIP through the other interfaces, where a fence would block them.
 */
import type { AddressTable, Link } from '../../vip/ports.ts';

/** Addresses reserved for documentation. Looking up their routes finds the default routes. */
const ANYWHERE = ['192.0.2.1', '2001:db8::1'];

export interface UplinksDeps {
  readonly table: AddressTable;
  /** The interface indexes of all next hops of the routes to these addresses. */
  readonly interfacesTowards: (addresses: readonly string[]) => readonly number[];
}

export class Uplinks {
  readonly #deps: UplinksDeps;
  /**
   * The uplinks found so far. One that loses its routes stays in the set and keeps its fence,
   * because its router may still send to it.
   */
  readonly #indexes = new Set<number>();
  #addressed: readonly Link[] = [];

  constructor(deps: UplinksDeps) {
    this.#deps = deps;
  }

  /** The interfaces that have more than a link-local address, as of the last {@link links}. */
  get addressed(): readonly Link[] {
    return this.#addressed;
  }

  links(): Link[] {
    const links = this.#deps.table.links();
    this.#addressed = links.filter(({ addresses }) =>
      addresses.some(({ address }) => !address.startsWith('fe80:')),
    );
    return links.map((link) =>
      this.#indexes.has(link.index) && !link.loopback ? { ...link, isUplink: true } : link,
    );
  }

  /**
   * Returns whether there is a new uplink.
   *
   * @param names the interfaces of link-local and unnumbered peers
   */
  find(destinations: readonly string[], names: readonly string[]): boolean {
    const { table, interfacesTowards } = this.#deps;
    const before = this.#indexes.size;
    for (const index of interfacesTowards([...ANYWHERE, ...destinations])) this.#indexes.add(index);
    for (const { index, name } of names.length > 0 ? table.links() : []) {
      if (names.includes(name)) this.#indexes.add(index);
    }
    // The lookup above finds only the preferred default route. A backup default route is found only
    // by a lookup that names its interface.
    for (const { index, name } of this.#addressed) {
      if (this.#indexes.has(index)) continue;
      if (table.defaultRoute(4, name) ?? table.defaultRoute(6, name)) this.#indexes.add(index);
    }
    return this.#indexes.size > before;
  }

  /** Forgets all uplinks, and returns whether there were any. */
  clear(): boolean {
    const hadAny = this.#indexes.size > 0;
    this.#indexes.clear();
    return hadAny;
  }
}
