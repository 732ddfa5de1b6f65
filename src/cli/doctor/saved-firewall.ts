/**
 * Warns if a saved firewall ruleset contains Holdfast's nftables tables, because loading the file
 * would restore outdated copies of them. Pure.
 */

import { quoted } from '../../base/words.ts';
import type { SavedTables } from '../../linux/host/firewall-files.ts';
import { type Check, warn } from './check.ts';

export function savedFirewall({ file, tables }: SavedTables): Check {
  const causes = [
    'at boot, if an interface that they name does not exist yet',
    'at any time, if Holdfast 0.11.0 or earlier held a VIP when the file was saved',
    tables.includes('holdfast_kept')
      ? 'at every reload, because a process owns holdfast_kept'
      : 'at a reload, if they conflict with the current tables',
  ];
  return warn(
    'saved-firewall',
    `${file} contains Holdfast's tables, which can make nft refuse the whole file and leave this ` +
      `host without its firewall (${causes.join('; ')})`,
    `the agent creates its tables itself, so remove them with \`${removalCommand(file, tables)}\``,
  );
}

/**
 * A sed command that deletes these tables from a file that was saved with `nft list ruleset`. In
 * such a file, a table ends at the first closing brace that begins a line.
 */
function removalCommand(file: string, tables: readonly string[]): string {
  const word = /^[\w./-]+$/.test(file) ? file : quoted(file);
  return `sed -E -i '/^table [a-z]+ (${tables.join('|')}) [{]/,/^[}]/d' ${word}`;
}
