/** What the kernel has in the IPVS table. */

import { hasChain, querySocket, setIsEmpty, tableExists } from '../nftables/nft.ts';
import { rulesIn, TableCheck } from '../nftables/table-check.ts';
import { RESET_CHAINS } from './reset-rules.ts';
import { IPVS_TABLE, type IpvsElements, REFUSING_CHAIN, TABLE_BODY } from './rules.ts';
import type { Installed } from './transactions.ts';

const has = (chain: string): boolean => hasChain(querySocket(), 'inet', IPVS_TABLE, chain);

/** Plans change no rule, so this also checks the table of a former agent. */
export function ipvsTableCheck(): TableCheck {
  const check = new TableCheck('inet', IPVS_TABLE);
  check.expectComputed(() => rulesIn(TABLE_BODY) + Object.values(RESET_CHAINS).filter(has).length);
  return check;
}

/** @param written the elements that this process has set, if any */
export function readInstalled(check: TableCheck, written: IpvsElements | null): Installed {
  if (!tableExists('inet', IPVS_TABLE)) return 'missing';
  check.verify();
  if (check.isDamaged) return 'outdated';
  if (written === null) return has(REFUSING_CHAIN) ? 'unknown' : 'outdated';
  const isFlushed = [...written].some(
    ([set, { size }]) => size > 0 && setIsEmpty('inet', set, IPVS_TABLE),
  );
  return isFlushed ? 'unknown' : written;
}
