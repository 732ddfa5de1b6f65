/** Removes the rules with which a killed agent has retried the connections of local clients. */
import { flushChain } from '../nftables/removal.ts';
import { RETRY_CHAIN } from '../nftables/retry-rules.ts';
import { TableCheck } from '../nftables/table-check.ts';
import { RELAY_TABLE } from './rules.ts';

/**
 * Without an agent, the table's list of backends is never updated. If all of those backends
 * refused, the clients on this host would retry until their own timeout, instead of being refused.
 * Returns a description of what was removed.
 *
 * The list itself stays, although an agent that stops sends these clients to the holder instead.
 * A connection that goes to the holder is reset if the VIP later moves to this host, and it cannot
 * be opened at all while there is no holder, as after the holder's own crash.
 */
export function stopRetryingLocalClients(): string[] {
  if (new TableCheck('inet', RELAY_TABLE).rulesOfChain(RETRY_CHAIN) === 0) return [];
  flushChain('inet', RETRY_CHAIN, RELAY_TABLE);
  return [`retry rules in the nft table inet ${RELAY_TABLE}`];
}
