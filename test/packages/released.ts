/** A released version in a package as it would be today. */
import { cpSync } from 'node:fs';
import { mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { stop } from 'esbuild';
import { bundle } from '../../packaging/bundle.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { buildRelease, type Release } from '../lab/harness/released-build.ts';
import { architecture, packages } from './debian.ts';

/** Where its .deb is. */
export function packagesOf({ version }: Release): string {
  return join(packages, `released-${version}`);
}

export async function packReleased(released: Release): Promise<void> {
  await using temporary = await mkdtempDisposable(join(tmpdir(), 'holdfast-released-'));
  const directory = temporary.path;
  const built = await copyRelease(released, directory);
  const installer = join(directory, 'installer');
  const host = 'packaging/host';
  await bundle(installer, {
    entryPoints: { install: `${host}/install.ts`, uninstall: `${host}/uninstall.ts` },
  });
  await stop();
  cpSync(installer, built.dist, { recursive: true });
  const target = packagesOf(released);
  await pack({ architecture, formats: [deb], target, quick: true, other: built });
}

/** A copy, because the installer is added to it. */
async function copyRelease(
  released: Release,
  directory: string,
): Promise<{ dist: string; version: string }> {
  const dist = join(directory, 'dist');
  cpSync(join(await buildRelease(released), '../../dist'), dist, { recursive: true });
  return { dist, version: released.version };
}
