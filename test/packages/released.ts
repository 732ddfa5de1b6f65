/** The release that every later one has to take over from, in a package as it would be today. */
import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, symlinkSync } from 'node:fs';
import { mkdtempDisposable } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { stop } from 'esbuild';
import { bundle, root } from '../../packaging/bundle.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { buildOlder, olderVersion } from '../lab/harness/older-build.ts';
import { architecture, packages } from './debian.ts';

const released = { commit: 'daba2a4', version: '0.1.0' } as const;

/** Where its .deb is. */
export const releasedPackages = join(packages, 'released');

export async function packReleased(): Promise<void> {
  await using temporary = await mkdtempDisposable(join(tmpdir(), 'holdfast-released-'));
  const directory = temporary.path;
  const built = buildReleased(directory) ?? (await buildStandIn(directory));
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

/** From its own sources; null where this clone lacks them. */
function buildReleased(directory: string): { dist: string; version: string } | null {
  const home = join(directory, 'released');
  mkdirSync(home, { recursive: true });
  const options = { cwd: root, maxBuffer: 256 * 1024 * 1024 } as const;
  const archive = spawnSync('git', ['archive', released.commit], options);
  if (archive.status !== 0) return null;
  must(spawnSync('tar', ['-x', '-C', home], { input: archive.stdout }));
  symlinkSync(join(root, 'node_modules'), join(home, 'node_modules'));
  must(spawnSync(process.execPath, ['packaging/build.ts'], { cwd: home }));
  return { dist: join(home, 'dist'), version: released.version };
}

/** A clone without history still has something older to upgrade from. */
async function buildStandIn(directory: string): Promise<{ dist: string; version: string }> {
  console.log(`this clone lacks ${released.commit}: today's sources stand in, at its format`);
  const launcher = await buildOlder(directory);
  return { dist: join(dirname(dirname(launcher)), 'dist'), version: olderVersion };
}

function must({ status, stderr }: { status: number | null; stderr: Buffer }): void {
  if (status !== 0) throw new Error(stderr.toString());
}
