/** The pinned Kubernetes version, and the paths that `packaging/setup.sh kubernetes` fills. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

export const kubernetesVersion = 'v1.34.3';

export const kubernetesPrograms = [
  'kubeadm',
  'kubectl',
  'kubelet',
  'kube-apiserver',
  'kube-controller-manager',
  'kube-proxy',
  'kube-scheduler',
] as const;

export type Program = (typeof kubernetesPrograms)[number] | 'etcd';

const cache = fileURLToPath(new URL('../../.cache/kubernetes', import.meta.url));
/** Debian 12 with containerd and the CNI plugins: the bottom layer of a node's root. */
export const debianLayer = join(cache, 'debian-12');
/** The layer above it, which holds only the programs. */
export const programLayer = join(cache, kubernetesVersion);
export const binaryDirectory = join(programLayer, 'usr/bin');

/** The path of a real binary. Throws if it is not set up, so that no test is skipped. */
export function binary(program: Program): string {
  const path = join(binaryDirectory, program);
  if (!existsSync(path)) throw new Error(`${path} is missing: run packaging/setup.sh kubernetes`);
  return path;
}
