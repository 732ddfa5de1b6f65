/** The versions of nft that Debian 11, 12 and 13 ship, whatever this machine has. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

const suites = { '0.9.8': 'bullseye', '1.0.6': 'bookworm', '1.1.3': 'trixie' } as const;
const cache = fileURLToPath(new URL('../../../.cache/nft', import.meta.url));

export type NftVersion = keyof typeof suites;
export const nftVersions = Object.keys(suites) as readonly NftVersion[];

/** Written by 1.1.3, this crashes the other two. */
export const newerTable = 'table ip newer { set s { type ipv4_addr; }; }';

/** The path of the program. */
export function nftProgram(version: NftVersion): string {
  const program = `${cache}/${suites[version]}/path/nft`;
  assert.ok(
    existsSync(program),
    `nft ${version} is missing: run packaging/setup.sh kubernetes old-nft`,
  );
  assert.equal(
    execFileSync(program, ['--version'], { encoding: 'utf8' }).split(' ')[1],
    `v${version}`,
  );
  return program;
}

/** A value for PATH in which this version comes first. */
export function pathWithNft(version: NftVersion): string {
  return `${nftProgram(version).replace(/\/nft$/, '')}:${process.env.PATH}`;
}
