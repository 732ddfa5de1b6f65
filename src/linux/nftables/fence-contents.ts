/**
 * Tracks what one table of the nftables fence may contain, and builds the commands that clear out
 * its old rules before new ones are written. A *guard* is a chain on an interface that drops the
 * VIPs' frames while there is no lease. Pure.
 */
import type { Direction } from '../bpf/fence-program.ts';
import type { Layout } from './fence-layout.ts';
import { linksOf, TARGETS_CHAIN } from './fence-rules.ts';
import { listedOf, removeFromSets } from './fence-sets.ts';

export class TableContents {
  readonly #table: string;
  /** Every address that may be in the table's named sets. Some of them may not be there. */
  #listed: ReadonlySet<string> = new Set();
  /**
   * The interfaces that have guard chains in the table, written as in {@link Layout.links}. Null if
   * it is uncertain which they are.
   */
  #links: string | null = null;
  /**
   * The largest number of interfaces that may have had guard chains at once. When the present
   * interfaces are uncertain, the chains of this many are deleted.
   */
  #mostLinks = 0;

  constructor(table: string) {
    this.#table = table;
  }

  /**
   * Notes that the whole table is being replaced with the rules for `layout`, or is being left
   * without rules if `layout` is null.
   */
  replace(layout: Layout | null): void {
    if (layout !== null) this.#expect(layout);
    this.#links = null;
  }

  /** Notes that the guards are being changed, and returns the commands that must precede them. */
  change(layout: Layout, hooks: readonly Direction[]): string {
    const listed = this.#expect(layout);
    // A chain cannot change its device, so the chains are deleted if the interfaces may have
    // changed. Otherwise they are only flushed, because deleting a chain drops the packets that
    // other software has waiting in NFQUEUE.
    const [count, verbs] =
      this.#links === null
        ? [this.#mostLinks, ['add', 'flush', 'delete']]
        : [linksOf(layout.places).length, ['flush']];
    const chains = Array.from({ length: count }, (_, place) => hooks.map((hook) => hook + place));
    const commands = chains.flat().flatMap((chain) => verbs.map((verb) => [verb, chain]));
    if (this.#listed.size > 0) commands.push(['add', TARGETS_CHAIN], ['flush', TARGETS_CHAIN]);
    return (
      commands.map(([verb, chain]) => `${verb} chain netdev ${this.#table} ${chain}\n`).join('') +
      removeFromSets(this.#table, [...this.#listed.difference(listed)])
    );
  }

  /**
   * Notes that the table now holds exactly `layout`, and that no nft script is still running that
   * could change it.
   */
  confirm(layout: Layout): void {
    this.#listed = this.#expect(layout);
    this.#links = layout.links;
  }

  #expect({ places, links }: Layout): ReadonlySet<string> {
    const listed = new Set(listedOf(places));
    this.#listed = this.#listed.union(listed);
    this.#mostLinks = Math.max(this.#mostLinks, linksOf(places).length);
    if (this.#links !== links) this.#links = null;
    return listed;
  }
}
