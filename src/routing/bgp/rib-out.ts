/**
 * Remembers which routes of one address family a peer has been sent (its Adj-RIB-Out), and computes
 * the UPDATE messages that bring the peer up to date.
 */
import type { IpFamily } from '../../base/ip.ts';
import type { RouteAttributes } from './ports.ts';
import { encodeAnnouncements, encodeWithdrawals, type PathContext } from './updates.ts';

export interface Path {
  /** The attributes as text, so that paths can be compared. */
  readonly key: string;
  readonly attributes: RouteAttributes;
}

/** The routes to announce, by family and address. */
export type RouteTable = Readonly<Record<IpFamily, ReadonlyMap<string, Path>>>;

/** One peer's part of a table. Returns the same object until the table changes. */
export function routesFor(peer: string, current: () => RouteTable): () => RouteTable {
  let last: { readonly all: RouteTable; readonly own: RouteTable } | null = null;
  const isForPeer = ([, { attributes }]: [string, Path]): boolean =>
    attributes.peers?.includes(peer) !== false;
  const filter = (routes: RouteTable[IpFamily]): RouteTable[IpFamily] =>
    [...routes].every(isForPeer) ? routes : new Map([...routes].filter(isForPeer));
  return () => {
    const all = current();
    if (last?.all !== all) last = { all, own: { 4: filter(all[4]), 6: filter(all[6]) } };
    return last.own;
  };
}

export class RibOut {
  readonly family: IpFamily;
  #sent: ReadonlyMap<string, Path> = new Map();
  /** The next hop of the routes that were sent. Null if all routes must be sent again. */
  #nextHop: string | null = null;

  constructor(family: IpFamily) {
    this.family = family;
  }

  get size(): number {
    return this.#sent.size;
  }

  /** Makes the next {@link update} repeat every route. */
  invalidate(): void {
    this.#nextHop = null;
  }

  /** @param context null if this host has no next hop in the family, which withdraws all routes. */
  update(table: RouteTable, context: PathContext | null): Buffer[] {
    const sent = this.#sent;
    const wanted = context === null ? new Map<string, Path>() : table[this.family];
    const isCurrent = context?.nextHop === this.#nextHop;
    if (isCurrent && wanted === sent) return [];
    this.#sent = wanted;
    this.#nextHop = context?.nextHop ?? null;
    const withdrawn = [...sent.keys()].filter((address) => !wanted.has(address));
    const messages = encodeWithdrawals(withdrawn, this.family);
    if (context === null) return messages;
    const changed = [...wanted].filter(
      ([address, { key }]) => !isCurrent || sent.get(address)?.key !== key,
    );
    for (const [{ attributes }, routes] of Map.groupBy(changed, ([, path]) => path)) {
      const addresses = routes.map(([address]) => address);
      messages.push(...encodeAnnouncements(addresses, attributes, context));
    }
    return messages;
  }
}
