/**
 * Today's code under a higher version, for a test in which the version before an upgrade must have
 * today's commands too.
 */
import assert from 'node:assert/strict';
import { cpSync, mkdtempDisposableSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { buildOciImage } from '../../packaging/image/build.ts';
import { deb } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import { version } from '../../src/config/version.ts';
import { architecture } from './debian.ts';

export const nextVersion = version.replace(/\d+$/, (patch) => `${Number(patch) + 1}`);

/** Writes the next version's .deb to `target`, and returns the paths of both versions' images. */
export async function packUpgrade(target: string): Promise<readonly string[]> {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'holdfast-next-'));
  const dist = scratch.path;
  cpSync(join(root, 'dist'), dist, { recursive: true });
  const versioned = readdirSync(dist)
    .filter((name) => name.endsWith('.js'))
    .map((name) => [join(dist, name), readFileSync(join(dist, name), 'utf8')] as const)
    .filter(([, text]) => text.includes(`"${version}"`));
  assert.ok(versioned.length > 0, 'the bundle does not name its version');
  for (const [path, text] of versioned)
    writeFileSync(path, text.replaceAll(`"${version}"`, `"${nextVersion}"`));
  const other = { dist, version: nextVersion };
  await pack({ architecture, formats: [deb], target, quick: true, other });
  const image = { architectures: [architecture], quick: true } as const;
  return [
    await buildOciImage({ ...image, target }),
    await buildOciImage({ ...image, target: join(target, 'next'), other }),
  ];
}
