/**
 * Puts the missing Kubernetes and etcd binaries in the cache. It prefers the pinned version on
 * PATH, then conda-forge if micromamba is installed, then the official release.
 *
 *   KUBERNETES_RELEASE_URL=…   download from this mirror of the official releases
 */
import { copyFileSync, existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { binaryDirectory, kubernetesPrograms, type Program, programLayer } from './binaries.ts';
import { etcdFromDebian, fromCondaForge, fromPath, fromRelease, which } from './sources.ts';

const { PATH: searchPath = '', KUBERNETES_RELEASE_URL: mirror } = process.env;

async function obtain(program: Program, scratch: string): Promise<string> {
  const installed = await fromPath(program, searchPath);
  if (installed !== null) return installed;
  if (program === 'etcd') return etcdFromDebian(scratch);
  if (mirror === undefined && which('micromamba', searchPath).length > 0) {
    return fromCondaForge(program, scratch);
  }
  return fromRelease(program, scratch, mirror ?? 'https://dl.k8s.io/release');
}

process.umask(0o022);
mkdirSync(binaryDirectory, { recursive: true });
const scratch = mkdtempSync(`${programLayer}-download-`);
try {
  for (const program of [...kubernetesPrograms, 'etcd'] as const) {
    const target = join(binaryDirectory, program);
    if (existsSync(target)) continue;
    // An interrupted copy must not look complete to the next run.
    const partial = join(scratch, 'partial');
    copyFileSync(await obtain(program, scratch), partial);
    renameSync(partial, target);
  }
} finally {
  rmSync(scratch, { recursive: true, force: true });
}
