/**
 * The one container image of the lab, tagged as every image that kubeadm would pull. It holds only
 * a static `sleep` for the pod sandbox. Containers get their programs from the node's /usr (see
 * node.ts), so the lab needs no registry and all nodes share one copy of each binary.
 */
import { createHash } from 'node:crypto';
import { copyFileSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { must } from '../lab/harness/shell.ts';
import { debianLayer, kubernetesPrograms, kubernetesVersion } from './binaries.ts';
import { goArchitecture } from './sources.ts';

export const imageRepository = 'lab.invalid';
/** kubeadm chooses etcd's flags by this tag. */
export const etcdTag = '3.5.16-0';
/** Also serves as a pod that does nothing and has a shell. */
export const pauseImage = `${imageRepository}/pause:3.10.1`;

const kubeadmTags = [
  pauseImage,
  // What kubeadm pulls before 1.34.
  `${imageRepository}/pause:3.10`,
  // What it pulls since 1.36.
  `${imageRepository}/pause:3.10.2`,
  `${imageRepository}/etcd:${etcdTag}`,
  ...kubernetesPrograms
    .filter((name) => name.startsWith('kube-'))
    .map((name) => `${imageRepository}/${name}:${kubernetesVersion}`),
];

/** Writes an archive for `ctr images import` below `directory` and returns its path. */
export function buildImage(directory: string): Promise<string> {
  const cwd = join(directory, 'image');
  mkdirSync(join(cwd, 'root'), { recursive: true });
  copyFileSync(join(debianLayer, 'bin/busybox'), join(cwd, 'root/sleep'));
  return archiveImage(cwd, kubeadmTags);
}

/** Makes an image of the files in `cwd`/root, to which it adds the usual links into /usr. */
export async function archiveImage(cwd: string, tags: readonly string[]): Promise<string> {
  const root = join(cwd, 'root');
  mkdirSync(join(root, 'tmp'));
  for (const name of ['bin', 'sbin', 'lib', 'lib64']) symlinkSync(`usr/${name}`, join(root, name));
  await must(['tar', '-C', root, '-cf', 'layer.tar', '.'], { cwd });
  const digest = createHash('sha256').update(readFileSync(join(cwd, 'layer.tar')));
  const config = {
    architecture: goArchitecture,
    os: 'linux',
    config: { Env: ['PATH=/usr/sbin:/usr/bin'], Cmd: ['/sleep', '365d'] },
    rootfs: { type: 'layers', diff_ids: [`sha256:${digest.digest('hex')}`] },
  };
  const manifest = [{ Config: 'config.json', RepoTags: tags, Layers: ['layer.tar'] }];
  writeFileSync(join(cwd, 'config.json'), JSON.stringify(config));
  writeFileSync(join(cwd, 'manifest.json'), JSON.stringify(manifest));
  await must(['tar', '-cf', 'image.tar', 'manifest.json', 'config.json', 'layer.tar'], { cwd });
  return join(cwd, 'image.tar');
}
