/**
 * Removes the tables that a saved ruleset has brought back, and that this agent does not use.
 *
 * Suppose that an operator saves the ruleset while a frontend uses `nftables`, switches the
 * frontend to `proxy`, and later reloads the firewall. The forwarding table is back, and would take
 * the proxy's clients to the backends of that earlier day. The table's *writer*, the code that
 * installs it, does not notice, because a writer checks its table only while it has rules to
 * install.
 *
 * A writer therefore calls {@link markUnused} when it has no use for its table. Any other table is
 * left alone, because it may be one that the previous agent has left for this one.
 */
import { type NftFamily, tableExists } from './nft.ts';

interface UnusedTable {
  readonly family: NftFamily;
  readonly name: string;
  readonly remove: () => unknown;
}

/** By family and name. */
const unused = new Map<string, UnusedTable>();

/** @param remove removes the saved rules, in turn with the writer's other changes */
export function markUnused(family: NftFamily, name: string, remove: () => unknown): void {
  unused.set(`${family} ${name}`, { family, name, remove });
}

/** Must be called before the writer begins to install rules. */
export function markUsed(family: NftFamily, name: string): void {
  unused.delete(`${family} ${name}`);
}

/** Call after another program has changed the ruleset. */
export async function removeUnusedTables(): Promise<void> {
  const present = [...unused.values()].filter(({ family, name }) => tableExists(family, name));
  await Promise.all(present.map(async ({ remove }) => remove()));
}
