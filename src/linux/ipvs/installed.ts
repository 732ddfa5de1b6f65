/** Reads the state of the IPVS data path's nftables table from the kernel. */

import { hasChain, querySocket, setIsEmpty, tableExists } from '../nftables/nft.ts';
import { rulesIn, TableCheck } from '../nftables/table-check.ts';
import { RESET_CHAINS } from './reset-rules.ts';
import { IPVS_TABLE, type IpvsElements, TABLE_BODY } from './rules.ts';
import type { Installed } from './transactions.ts';

const has = (chain: string): boolean => hasChain(querySocket(), 'inet', IPVS_TABLE, chain);

/**
 * Returns a check that the table has lost no rules. The number of rules does not depend on the
 * frontends, which are set elements, so the check also works for a table that an earlier agent
 * left.
 */
export function ipvsTableCheck(): TableCheck {
  const check = new TableCheck('inet', IPVS_TABLE);
  check.expectComputed(() => rulesIn(TABLE_BODY) + Object.values(RESET_CHAINS).filter(has).length);
  return check;
}

/**
 * Reports what the kernel's table contains, so that the caller can work out what to change.
 *
 * @param written the elements that this process last wrote to the table, or null if it wrote none
 */
export function readInstalled(check: TableCheck, written: IpvsElements | null): Installed {
  if (!tableExists('inet', IPVS_TABLE)) return 'missing';
  check.verify();
  if (check.isDamaged) return 'outdated';
  if (written === null) return 'unknown';
  const isFlushed = [...written].some(
    ([set, { size }]) => size > 0 && setIsEmpty('inet', set, IPVS_TABLE),
  );
  return isFlushed ? 'unknown' : written;
}
