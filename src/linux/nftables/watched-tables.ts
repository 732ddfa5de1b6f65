/**
 * Removes tables of ours that a saved ruleset has brought back although this agent does not use
 * them.
 *
 * Suppose that an operator saves the ruleset while a frontend uses `nftables`, switches the
 * frontend to `proxy`, and later reloads the firewall. The forwarding table is back, and would send
 * the proxy's clients to the backends that it had when it was saved. The table's *writer*, the code
 * that installs it, does not notice, because a writer checks its table only while it has rules to
 * install.
 *
 * A writer therefore calls {@link markUnused} when it has no use for its table, and only such
 * tables are removed here. A table that no writer has reported may have been left by the previous
 * agent for this agent to take over.
 */
import { type NftFamily, tableExists } from './nft.ts';

interface UnusedTable {
  readonly family: NftFamily;
  readonly name: string;
  readonly remove: () => unknown;
}

/** By family and name. */
const unused = new Map<string, UnusedTable>();

/**
 * Records that the writer has no use for this table.
 *
 * @param remove removes the table's rules if they come back. It must queue behind the writer's
 *   other changes.
 */
export function markUnused(family: NftFamily, name: string, remove: () => unknown): void {
  unused.set(`${family} ${name}`, { family, name, remove });
}

/**
 * Records that the table is in use again. The writer must call this before it begins to install
 * rules, or they could be removed as a saved copy.
 */
export function markUsed(family: NftFamily, name: string): void {
  unused.delete(`${family} ${name}`);
}

/**
 * Removes those of the unused tables that exist. Call it after another program has changed the
 * ruleset.
 */
export async function removeUnusedTables(): Promise<void> {
  const present = [...unused.values()].filter(({ family, name }) => tableExists(family, name));
  await Promise.all(present.map(async ({ remove }) => remove()));
}
