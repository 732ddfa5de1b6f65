/** Removes the nftables fence without any state. A fence outlives its agent by design. */

import { deleteTable } from '../nftables/removal.ts';
import { endTableOwners, KEPT_TABLE } from '../nftables/table-owner.ts';

/** Removes the nftables fence, if any. Returns descriptions of the removed tables. */
export function removeNftFence(): string[] {
  const kept = endTableOwners() ? [`nft table netdev ${KEPT_TABLE}`] : [];
  return [...kept, ...deleteTable('netdev')];
}
