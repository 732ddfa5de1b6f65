/** The release that every later one has to take over from, in a package as it would be today. */
import { cpSync } from 'node:fs';
import { mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { stop } from 'esbuild';
import { bundle } from '../../packaging/bundle.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { buildOlder, olderVersion } from '../lab/harness/older-build.ts';
import { buildRelease, isInHistory, releases } from '../lab/harness/released-build.ts';
import { architecture, packages } from './debian.ts';

const [released] = releases;

/** Where its .deb is. */
export const releasedPackages = join(packages, 'released');

export async function packReleased(): Promise<void> {
  await using temporary = await mkdtempDisposable(join(tmpdir(), 'holdfast-released-'));
  const directory = temporary.path;
  const built = await ((await isInHistory(released)) ? copyRelease : buildStandIn)(directory);
  const installer = join(directory, 'installer');
  const host = 'packaging/host';
  await bundle(installer, {
    entryPoints: { install: `${host}/install.ts`, uninstall: `${host}/uninstall.ts` },
  });
  await stop();
  cpSync(installer, built.dist, { recursive: true });
  const target = releasedPackages;
  await pack({ architecture, formats: [deb], target, quick: true, other: built });
}

/** A copy, because the installer is added to it. */
async function copyRelease(directory: string): Promise<{ dist: string; version: string }> {
  const dist = join(directory, 'dist');
  cpSync(join(await buildRelease(released), '../../dist'), dist, { recursive: true });
  return { dist, version: released.version };
}

/** A clone without history still has something older to upgrade from. */
async function buildStandIn(directory: string): Promise<{ dist: string; version: string }> {
  console.log(`this clone lacks ${released.commit}: today's sources stand in, at its format`);
  const launcher = await buildOlder(directory);
  return { dist: join(dirname(dirname(launcher)), 'dist'), version: olderVersion };
}
