/** Keeps an nftables table that is always replaced as a whole. */

import { serial } from '../../base/serial.ts';
import { countRules, type NftFamily, nft, querySocket, tableExists } from './nft.ts';
import { deleteTableLater } from './removal.ts';

export interface TableScript {
  /** Replaces the table. */
  readonly text: string;
  readonly ruleCount: number;
}

/** Null removes the table. Calls take effect in their order. */
export type TableKeeper = (script: TableScript | null) => Promise<void>;

/** Runs nft only if the script has changed, or another program has removed or added rules. */
export function keepTable(
  family: NftFamily,
  name: string,
  run: (text: string) => Promise<void> = nft,
): TableKeeper {
  const inTurn = serial();
  let written: string | null = null;
  const isInstalled = ({ text, ruleCount }: TableScript): boolean => {
    try {
      return text === written && countRules(querySocket(), family, name) === ruleCount;
    } catch {
      // Another program's transaction can interrupt the dump.
      return false;
    }
  };
  return (script) =>
    inTurn(async () => {
      if (script === null ? !tableExists(family, name) : isInstalled(script)) return;
      written = null;
      await (script === null ? deleteTableLater(family, name, run) : run(script.text));
      written = script?.text ?? null;
    });
}
