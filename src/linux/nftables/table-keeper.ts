/** Keeps an nftables table that is always replaced as a whole. */

import { serial } from '../../base/serial.ts';
import { type NftFamily, nft, tableExists } from './nft.ts';
import { deleteTableLater } from './removal.ts';
import { TableCheck } from './table-check.ts';
import { markUnused, markUsed } from './unused-tables.ts';

export interface TableScript {
  /** Replaces the table. */
  readonly text: string;
  readonly ruleCount: number;
}

/** Null removes the table. Calls take effect in their order. */
export type TableKeeper = (script: TableScript | null) => Promise<void>;

/** Runs nft only if the script has changed, or another program has touched the table. */
export function keepTable(
  family: NftFamily,
  name: string,
  run: (text: string) => Promise<void> = nft,
): TableKeeper {
  const inTurn = serial();
  let written: string | null = null;
  const check = new TableCheck(family, name);
  const isInstalled = ({ text }: TableScript): boolean => text === written && check.verify();
  const keep: TableKeeper = (script) => {
    if (script === null) markUnused(family, name, () => keep(null));
    else markUsed(family, name);
    return inTurn(async () => {
      if (script === null ? !tableExists(family, name) : isInstalled(script)) return;
      written = null;
      await (script === null ? deleteTableLater(family, name, run) : run(script.text));
      written = script?.text ?? null;
      check.expect(script?.ruleCount ?? 0);
    });
  };
  return keep;
}
