/**
 * Puts the missing Kubernetes, etcd and Helm binaries in the cache. It prefers the pinned version
 * on PATH, then conda-forge if micromamba is installed, then the official release. Arguments
 * select programs.
 *
 *   KUBERNETES=DIR             copy Kubernetes from this directory, and etcd if it is there
 *   KUBERNETES_RELEASE_URL=…   download from this mirror of the official releases
 *   HELM_RELEASE_URL=…         the same for Helm
 */
import { copyFileSync, existsSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import {
  binaryDirectory,
  cachePath,
  givenDirectory,
  isHelm,
  kubernetesPrograms,
  type Program,
  programLayer,
} from './binaries.ts';
import {
  etcdFromDebian,
  fromCondaForge,
  fromPath,
  fromRelease,
  helmFromRelease,
  which,
} from './sources.ts';

const { PATH: searchPath = '', KUBERNETES_RELEASE_URL, HELM_RELEASE_URL } = process.env;

async function obtain(program: Program, scratch: string): Promise<string> {
  if (givenDirectory !== undefined && !isHelm(program)) {
    const given = join(givenDirectory, program);
    if (program === 'etcd' ? existsSync(given) : await fromPath(program, givenDirectory))
      return given;
  }
  const installed = await fromPath(program, searchPath);
  if (installed !== null) return installed;
  if (program === 'etcd') return etcdFromDebian(scratch);
  const mirror = isHelm(program) ? HELM_RELEASE_URL : KUBERNETES_RELEASE_URL;
  if (mirror === undefined && which('micromamba', searchPath).length > 0) {
    return fromCondaForge(program, scratch);
  }
  if (isHelm(program)) return helmFromRelease(program, scratch, mirror ?? 'https://get.helm.sh');
  return fromRelease(program, scratch, mirror ?? 'https://dl.k8s.io/release');
}

const selected = process.argv.slice(2);
process.umask(0o022);
mkdirSync(binaryDirectory, { recursive: true });
const scratch = mkdtempSync(`${programLayer}-download-`);
try {
  for (const program of [...kubernetesPrograms, 'etcd', 'helm', 'helm3'] as const) {
    const target = cachePath(program);
    if (existsSync(target) || (selected.length > 0 && !selected.includes(program))) continue;
    // An interrupted copy must not look complete to the next run.
    const partial = join(scratch, 'partial');
    copyFileSync(await obtain(program, scratch), partial);
    renameSync(partial, target);
  }
} catch (error) {
  console.error(`setup: ${error instanceof Error ? error.message : error}`);
  process.exitCode = 1;
} finally {
  rmSync(scratch, { recursive: true, force: true });
}
