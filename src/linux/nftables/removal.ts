/**
 * Deletes our tables and empties our sets and chains through netlink, which works even if the `nft`
 * program is missing or crashes.
 */
import { NFTA_RULE_CHAIN, NFTA_RULE_TABLE } from '../constants.ts';
import { Errno, unless } from '../libc.ts';
import type { NetlinkRequest } from '../netlink/socket.ts';
import {
  elementsQuery,
  NFTA_TABLE_NAME,
  type NftFamily,
  namesPayload,
  nft,
  querySocket,
  removeTable,
  TABLE,
  tableExists,
} from './nft.ts';
import { isNftFault } from './nft-errors.ts';

/** linux/netfilter/nfnetlink.h, nf_tables.h */
const NFNL_SUBSYS_NFTABLES = 10;
const NFNL_MSG_BATCH_BEGIN = 16;
const NFNL_MSG_BATCH_END = 17;
const NFT_MSG_DELTABLE = (NFNL_SUBSYS_NFTABLES << 8) | 2;
const NFT_MSG_DELRULE = (NFNL_SUBSYS_NFTABLES << 8) | 8;
const NFT_MSG_DELSETELEM = (NFNL_SUBSYS_NFTABLES << 8) | 14;

/**
 * Deletes the table, and blocks until it is gone. Returns a list with the table's description,
 * which is empty if the table did not exist.
 */
export function deleteTable(family: NftFamily, name = TABLE): string[] {
  if (!tableExists(family, name)) return [];
  const payload = namesPayload(family, { [NFTA_TABLE_NAME]: name });
  const description = `nft table ${family} ${name}`;
  commit({ type: NFT_MSG_DELTABLE, payload, what: `delete the ${description}` });
  return [description];
}

/**
 * Deletes a table in the background by running nft. If nft is missing or crashes, netlink is used
 * instead. Netlink is only the fallback, because it blocks this thread while any other program's
 * transaction is in progress.
 */
export async function deleteTableLater(
  family: NftFamily,
  name: string,
  run: (script: string) => Promise<void> = nft,
): Promise<void> {
  try {
    await run(removeTable(family, name));
  } catch (error) {
    if (!isNftFault(error)) throw error;
    deleteTable(family, name);
  }
}

/** Empties a set, and blocks until that is done. A missing set is not an error. */
export function flushSet(family: NftFamily, set: string, table = TABLE): void {
  const payload = elementsQuery(family, set, table);
  commit({ type: NFT_MSG_DELSETELEM, payload, what: `flush the nft set ${set}` });
}

/** Deletes a chain's rules, and blocks until that is done. A missing chain is not an error. */
export function flushChain(family: NftFamily, chain: string, table: string): void {
  const payload = namesPayload(family, { [NFTA_RULE_TABLE]: table, [NFTA_RULE_CHAIN]: chain });
  commit({ type: NFT_MSG_DELRULE, payload, what: `flush the nft chain ${chain}` });
}

function commit(request: NetlinkRequest): void {
  // struct nfgenmsg, with the subsystem as its resource id.
  const payload = Uint8Array.of(0, 0, 0, NFNL_SUBSYS_NFTABLES);
  const begin = { type: NFNL_MSG_BATCH_BEGIN, payload };
  const end = { type: NFNL_MSG_BATCH_END, payload };
  unless([Errno.ENOENT], () => querySocket().transact(request, begin, end));
}
