/**
 * Finds copies of our tables in the files from which distributions load nftables rules at boot. An
 * operator puts them there by accident, with `nft list ruleset > /etc/nftables.conf`.
 */
import { globSync, readFileSync, statSync } from 'node:fs';
import { dirname, isAbsolute, join } from 'node:path';

export interface SavedTables {
  readonly file: string;
  /**
   * The names of our tables in the file. A name that several nftables families use appears once.
   */
  readonly tables: readonly string[];
}

/**
 * The rule files of, in order: Debian, Ubuntu and Arch; Red Hat and Fedora; openSUSE; Alpine; and
 * Gentoo.
 */
const BOOT_FILES: readonly string[] = [
  '/etc/nftables.conf',
  '/etc/sysconfig/nftables.conf',
  '/etc/nftables/rules/main.nft',
  '/etc/nftables.nft',
  '/var/lib/nftables/rules-save',
];
const MAX_FILES = 256;
const MAX_FILE_BYTES = 64 * 2 ** 20;

/**
 * Our tables are `holdfast`, and `holdfast_` with one of these suffixes. The prefix alone is not
 * enough, because an operator may have a table such as `holdfast_ports`.
 */
const SUFFIXES = 'access|avoid|egress|forward|gateway|ipvs|kept|local|relay|transit|trial';
const OUR_TABLE = new RegExp(`^[ \\t]*table +\\w+ +(holdfast(?:_(?:${SUFFIXES}))?) *\\{`, 'gm');
const INCLUDE = /^[ \t]*include[ \t]+"([^"\n]+)"/gm;

/**
 * The boot files, and the files that they include, which contain tables of ours.
 *
 * @param root the file system root, for tests
 */
export function savedTables(root = '/'): readonly SavedTables[] {
  const files = new Set(BOOT_FILES.map((file) => join(root, file)));
  const found: SavedTables[] = [];
  // The loop also visits the files that it adds.
  for (const file of files) {
    const text = textOf(file);
    const tables = [...new Set(captures(text, OUR_TABLE))];
    if (tables.length > 0) found.push({ file, tables });
    for (const pattern of captures(text, INCLUDE)) {
      const folders = isAbsolute(pattern) ? [root] : [dirname(file), join(root, 'etc')];
      const included = globSync(folders.map((folder) => join(folder, pattern))).sort();
      for (const each of included.slice(0, MAX_FILES - files.size)) files.add(each);
    }
  }
  return found;
}

function captures(text: string, pattern: RegExp): string[] {
  return [...text.matchAll(pattern)].flatMap(([, capture]) => capture ?? []);
}

/** Empty for a file that is missing, unreadable or implausibly large. */
function textOf(file: string): string {
  try {
    const stats = statSync(file);
    return stats.isFile() && stats.size <= MAX_FILE_BYTES ? readFileSync(file, 'utf8') : '';
  } catch {
    return '';
  }
}
