/** The container image: a layer of Debian's libraries, nft and BusyBox, and one of the program. */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { cp, mkdir, mkdtempDisposable, rm, symlink, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { localRepository, supervisor } from '../../src/cli/manifest/image.ts';
import { root } from '../bundle.ts';
import type { Architecture } from '../modules.ts';
import { strips } from '../packages/pack.ts';
import { assemble, type ProgramOptions } from '../program.ts';
import { destinations } from '../release/destinations.ts';
import { release } from '../release.ts';
import { type Platform, tar, writeOciArchive } from './oci.ts';

const { repository } = destinations(process.env);

export interface ImageOptions {
  readonly architectures: readonly Architecture[];
  /** The output directory. */
  readonly target: string;
  /** For tests: no compression, and Debian's packages from an earlier build. */
  readonly quick: boolean;
  /** Another bundle, and its version. */
  readonly other?: { readonly dist: string; readonly version: string };
}

export const imageFile: string = `holdfast-${release.version}.oci.tar`;

/** Debian and OCI use the same names. */
const platformNames = { x64: 'amd64', arm64: 'arm64' } as const;
/** What the launcher, the agent and the probes run, and a few for a debugging shell. */
const applets = 'cat chmod env grep ip kill ls ps readlink rm sh sleep tar'.split(' ');

export const config = {
  Entrypoint: ['holdfast'],
  Env: ['PATH=/usr/sbin:/usr/bin:/sbin:/bin'],
  Labels: {
    'org.opencontainers.image.title': 'Holdfast',
    'org.opencontainers.image.version': release.version,
    // A registry links the image to its repository by this.
    ...(repository !== null && { 'org.opencontainers.image.source': repository }),
  },
};

/**
 * Returns the path of the archive. The image in it always has the default name, because k3s, RKE2
 * and k0s import an archive under that name, and a push can give it any other.
 */
export async function buildOciImage(options: ImageOptions): Promise<string> {
  const { architectures, target, quick } = options;
  await using scratch = await mkdtempDisposable(join(tmpdir(), 'holdfast-image-'));
  const platforms: Platform[] = [];
  for (const architecture of architectures) {
    const name = platformNames[architecture];
    const program = join(scratch.path, name);
    await writeProgramLayer(program, { architecture, ...options.other });
    platforms.push({ architecture: name, layers: [await baseLayer(architecture, quick), program] });
  }
  await mkdir(target, { recursive: true });
  const path = join(target, imageFile);
  const name = `${localRepository}:${options.other?.version ?? release.version}`;
  const image = { name, config, platforms, gzipLevel: quick ? 0 : 6 };
  await writeOciArchive(image, join(scratch.path, 'layout'), path);
  return path;
}

/** Writes the files that a container of that image would see. */
export async function unpackImage(architecture: Architecture, target: string): Promise<void> {
  await using scratch = await mkdtempDisposable(join(tmpdir(), 'holdfast-image-'));
  const [program, archive] = [join(scratch.path, 'program'), join(scratch.path, 'layer.tar')];
  await writeProgramLayer(program, { architecture });
  await mkdir(target, { recursive: true });
  for (const layer of [await baseLayer(architecture, false), program]) {
    await tar(layer, archive, ['.']);
    await promisify(execFile)('tar', ['-C', target, '-xf', archive]);
  }
}

/** Where the last build unpacked Debian's packages. */
export function baseLayerPath(architecture: Architecture): string {
  return join(root, '.cache/image/debian-13', platformNames[architecture]);
}

async function baseLayer(architecture: Architecture, reuse: boolean): Promise<string> {
  const layer = baseLayerPath(architecture);
  if (reuse && existsSync(layer)) return layer;
  await mkdir(dirname(layer), { recursive: true });
  await promisify(execFile)(join(import.meta.dirname, 'base.sh'), [
    platformNames[architecture],
    layer,
  ]);
  return layer;
}

async function writeProgramLayer(layer: string, program: ProgramOptions): Promise<void> {
  const home = join(layer, 'usr/lib/holdfast');
  await assemble(home, { ...program, strip: strips[program.architecture] });
  for (const name of ['install', 'uninstall', 'usr']) {
    await rm(join(home, name), { recursive: true });
  }
  for (const name of ['etc', 'tmp', 'usr/bin']) await mkdir(join(layer, name));
  for (const name of applets) await symlink('busybox', join(layer, 'usr/bin', name));
  await symlink('../lib/holdfast/bin/holdfast', join(layer, 'usr/bin/holdfast'));
  await cp(join(import.meta.dirname, supervisor), join(layer, 'usr/bin', supervisor));
  await writeFile(join(layer, 'etc/passwd'), 'root:x:0:0:root:/:/bin/sh\n');
  await writeFile(join(layer, 'etc/group'), 'root:x:0:\n');
  await writeFile(join(layer, 'etc/nsswitch.conf'), 'hosts: files dns\n');
}
