/** The pinned Kubernetes and Helm versions, and where `packaging/setup.sh kubernetes` puts them. */
import { execFileSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

export const newestKubernetes = 'v1.34.3';
/** What the area `versions` runs. The lab's kubeadm configuration needs 1.31 or later. */
export const olderKubernetes = { services: 'v1.29.4', kubeadm: 'v1.31.4' } as const;
/** `KUBERNETES=DIR` names a directory from which the setup copies the programs. */
export const givenDirectory = process.env.KUBERNETES ? resolve(process.env.KUBERNETES) : undefined;
/**
 * What all labs use. `KUBERNETES_VERSION=v1.32.3` selects another, also in the setup, and so does
 * the version of the programs in {@link givenDirectory}.
 */
export const kubernetesVersion =
  process.env.KUBERNETES_VERSION?.replace(/^v?/, 'v') ??
  (givenDirectory === undefined ? newestKubernetes : versionIn(givenDirectory));
export const kubernetesMinor = Number(kubernetesVersion.split('.')[1]);
/** Most tests run `helm`. The manual's installations are also tested with `helm3`. */
export const helmVersions = { helm: 'v4.2.0', helm3: 'v3.19.0' } as const;
export type Helm = keyof typeof helmVersions;

export const kubernetesPrograms = [
  'kubeadm',
  'kubectl',
  'kubelet',
  'kube-apiserver',
  'kube-controller-manager',
  'kube-proxy',
  'kube-scheduler',
] as const;

export type Program = (typeof kubernetesPrograms)[number] | 'etcd' | Helm;

function versionIn(directory: string): string {
  const kubeadm = join(directory, 'kubeadm');
  if (!existsSync(kubeadm)) throw new Error(`KUBERNETES=${directory} lacks kubeadm`);
  return execFileSync(kubeadm, ['version', '-o', 'short'], { encoding: 'utf8' }).trim();
}

export function isHelm(program: Program): program is Helm {
  return program in helmVersions;
}

const cache = fileURLToPath(new URL('../../.cache/kubernetes', import.meta.url));
/** Debian 12 with containerd and the CNI plugins: the bottom layer of a node's root. */
export const debianLayer = join(cache, 'debian-12');
/** The layer above it, which holds only the programs. */
export const programLayer = join(cache, kubernetesVersion);
export const binaryDirectory = join(programLayer, 'usr/bin');

/** Where a program belongs. Helm runs only outside the nodes. */
export function cachePath(program: Program): string {
  if (isHelm(program)) return join(cache, `helm-${helmVersions[program]}`);
  return join(binaryDirectory, program);
}

/** The path of a real binary. Throws if it is not set up, so that no test is skipped. */
export function binary(program: Program): string {
  const path = cachePath(program);
  if (!existsSync(path)) throw new Error(`${path} is missing: run packaging/setup.sh kubernetes`);
  return path;
}
