/**
 * `make packages`: .deb, .rpm and .tar.gz for each architecture into packages/, with their
 * checksums. The same sources give the same bytes. The compression is a fast one, because someone
 * is waiting to install one of these files. `make release` spends minutes on making them smaller.
 */
import { rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { root } from '../bundle.ts';
import type { Architecture } from '../modules.ts';
import { writeChecksums } from '../release/checksums.ts';
import { deb, rpm, tarball } from './formats.ts';
import { pack, strips } from './pack.ts';

const MEGABYTE = 1_000_000;
const formats = [tarball, deb, rpm];
const target = join(root, 'packages');

process.umask(0o022);
await rm(target, { recursive: true, force: true });
for (const architecture of Object.keys(strips) as Architecture[]) {
  for (const path of await pack({ architecture, formats, target, quick: true })) {
    const { size } = await stat(path);
    console.log(`${path}  ${(size / MEGABYTE).toFixed(1)} MB`);
  }
}
writeChecksums(target);
