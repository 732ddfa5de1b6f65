/** Finds and removes fences without any state. A fence outlives its agent by design. */

import { linksWithProgram, removeProgram } from '../bpf/attachment.ts';
import type { NetlinkSocket } from '../netlink/socket.ts';
import { FENCE_FILTER } from '../netlink/traffic-control.ts';
import type { NftFamily } from '../nftables/nft.ts';
import { deleteTable } from '../nftables/removal.ts';
import { endTableOwners, KEPT_TABLE } from '../nftables/table-owner.ts';

export { isOurProgram } from '../bpf/attachment.ts';

/** The indexes of the interfaces on which any agent has attached the eBPF fence. */
export function fencedLinks(socket: NetlinkSocket): number[] {
  return linksWithProgram(socket, FENCE_FILTER);
}

/** Detaches the eBPF fence from an interface. Idempotent. */
export function removeFence(socket: NetlinkSocket, index: number): void {
  removeProgram(socket, index, FENCE_FILTER);
}

/** Removes the nftables fence, if any. Returns descriptions of the removed tables. */
export function removeNftFence(): string[] {
  const kept = endTableOwners() ? [`nft table netdev ${KEPT_TABLE}`] : [];
  return [...kept, ...deleteTable('netdev')];
}

/** Removes our tables of these families. Returns descriptions of the removed tables. */
export function removeTables(families: readonly NftFamily[]): string[] {
  return families.flatMap((family) => deleteTable(family));
}
