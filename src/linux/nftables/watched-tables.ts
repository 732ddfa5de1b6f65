/**
 * Undoes what a saved ruleset has done to those of our tables that no other code checks.
 *
 * Suppose that an operator saves the ruleset while a frontend uses `nftables`, switches the
 * frontend to `proxy`, and later reloads the firewall. The forwarding table is back, and would send
 * the proxy's clients to the backends that it had when it was saved. The table's *writer*, the code
 * that installs it, does not notice, because a writer checks its table only while it has rules to
 * install.
 *
 * A writer therefore calls {@link watchTable} when it stops checking its table. Other tables are
 * left alone, because the previous agent may have left one for this agent to take over.
 */
import { type NftFamily, tableExists } from './nft.ts';

interface WatchedTable {
  readonly family: NftFamily;
  readonly name: string;
  readonly restore: () => unknown;
}

/** By family and name. */
const watched = new Map<string, WatchedTable>();

/**
 * Has this table restored whenever it exists after another program has changed the ruleset.
 *
 * @param restore makes the table what the writer wants it to be, which is usually empty or absent.
 *   It must queue behind the writer's other changes.
 */
export function watchTable(family: NftFamily, name: string, restore: () => unknown): void {
  watched.set(`${family} ${name}`, { family, name, restore });
}

/**
 * Records that the writer checks the table itself again. The writer must call this before it begins
 * to install rules, or they could be removed as a saved copy.
 */
export function unwatchTable(family: NftFamily, name: string): void {
  watched.delete(`${family} ${name}`);
}

/** Call after another program has changed the ruleset. */
export async function restoreWatchedTables(): Promise<void> {
  const present = [...watched.values()].filter(({ family, name }) => tableExists(family, name));
  await Promise.all(present.map(async ({ restore }) => restore()));
}
