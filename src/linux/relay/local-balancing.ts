/** Removes the rules with which a killed agent has balanced this host's own clients. */
import { setIsEmpty, tableExists } from '../nftables/nft.ts';
import { flushChain, flushSet } from '../nftables/removal.ts';
import { RETRY_CHAIN } from '../nftables/retry-rules.ts';
import { RELAY_TABLE } from './rules.ts';

/** The sets of the frontends whose local clients the table balances (nftables/dispatch.ts). */
const BALANCED_SETS = ['frontends4', 'frontends6'] as const;

/**
 * Without an agent, the table's list of backends is never updated. Clients on this host would go on
 * connecting to a server that has failed since, and would hang in retries if all servers refused.
 * So they are sent to the holder instead, as an agent arranges when it stops. Established
 * connections continue. Returns a description of what was removed.
 */
export function stopBalancingLocalClients(): string[] {
  if (!tableExists('inet', RELAY_TABLE)) return [];
  const filled = BALANCED_SETS.filter((set) => !setIsEmpty('inet', set, RELAY_TABLE));
  if (filled.length === 0) return [];
  for (const set of filled) flushSet('inet', set, RELAY_TABLE);
  flushChain('inet', RETRY_CHAIN, RELAY_TABLE);
  return [`rules for this host's own clients in the nft table inet ${RELAY_TABLE}`];
}
