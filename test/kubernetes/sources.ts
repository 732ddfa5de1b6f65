/** Where the binaries come from. Each function returns the path of what it found or downloaded. */
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { must, run } from '../lab/harness/shell.ts';
import { type Helm, helmVersions, isHelm, kubernetesVersion, type Program } from './binaries.ts';

const TIMEOUT_MS = 900_000;

/** The CPU architecture as Go and OCI name it. */
export const goArchitecture = process.arch === 'arm64' ? 'arm64' : 'amd64';

const versionArguments: Readonly<Record<string, readonly string[]>> = {
  helm: ['version', '--short'],
  kubeadm: ['version', '-o', 'short'],
  kubectl: ['version', '--client'],
};

/** Every file with this name in a search path, in order. */
export function which(name: string, searchPath: string): readonly string[] {
  return searchPath
    .split(delimiter)
    .map((directory) => join(directory, name))
    .filter(existsSync);
}

/** The first installed copy that has the pinned version (for etcd, any 3.5), or null. */
export async function fromPath(program: Program, searchPath: string): Promise<string | null> {
  const name = isHelm(program) ? 'helm' : program;
  for (const path of which(name, searchPath)) {
    const { stdout } = await run([path, ...(versionArguments[name] ?? ['--version'])]);
    const [version = ''] = /v?\d+\.\d+\.\d+/.exec(stdout) ?? [];
    const pinned = isHelm(program) ? helmVersions[program] : kubernetesVersion;
    if (program === 'etcd' ? version.startsWith('3.5.') : version === pinned) return path;
  }
  return null;
}

export async function fromCondaForge(program: Program, scratch: string): Promise<string> {
  const prefix = join(scratch, isHelm(program) ? `conda-${program}` : 'conda');
  if (!existsSync(prefix)) {
    const packages = isHelm(program)
      ? [`kubernetes-helm=${helmVersions[program].slice(1)}`]
      : ['server', 'node', 'client'].map(
          (part) => `kubernetes-${part}=${kubernetesVersion.slice(1)}`,
        );
    await must(['micromamba', 'create', '-qy', '-p', prefix, '-c', 'conda-forge', ...packages], {
      timeoutMs: TIMEOUT_MS,
    });
  }
  return join(prefix, 'bin', isHelm(program) ? 'helm' : program);
}

/** Downloads an official release binary and checks it against the published SHA-256 checksum. */
export async function fromRelease(
  program: Program,
  scratch: string,
  baseUrl: string,
): Promise<string> {
  const url = `${baseUrl}/${kubernetesVersion}/bin/linux/${goArchitecture}/${program}`;
  const path = join(scratch, program);
  writeFileSync(path, await downloadVerified(url, `${url}.sha256`), { mode: 0o755 });
  return path;
}

/** The same for Helm, whose release is an archive. */
export async function helmFromRelease(
  program: Helm,
  scratch: string,
  baseUrl: string,
): Promise<string> {
  const platform = `linux-${goArchitecture}`;
  const url = `${baseUrl}/helm-${helmVersions[program]}-${platform}.tar.gz`;
  writeFileSync(join(scratch, 'helm.tar.gz'), await downloadVerified(url, `${url}.sha256sum`));
  await must(['tar', '-xzf', 'helm.tar.gz', `${platform}/helm`], { cwd: scratch });
  return join(scratch, platform, 'helm');
}

async function downloadVerified(url: string, checksumUrl: string): Promise<Buffer> {
  const expected = (await download(checksumUrl)).toString().slice(0, 64);
  const content = await download(url);
  if (createHash('sha256').update(content).digest('hex') !== expected) {
    throw new Error(`${url} does not match its checksum; try again or use another mirror`);
  }
  return content;
}

async function download(url: string): Promise<Buffer> {
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    return Buffer.from(await response.arrayBuffer());
  } catch (cause) {
    const remedy = 'install micromamba, or put that version of the program on PATH';
    throw new Error(`cannot download ${url} (${String(cause)}); ${remedy}`, { cause });
  }
}

/** Unpacks etcd 3.5 from Debian 13; the 3.4 in Debian 12 and conda-forge is too old for kubeadm. */
export async function etcdFromDebian(scratch: string): Promise<string> {
  const directory = join(scratch, 'etcd');
  mkdirSync(directory);
  const script = join(import.meta.dirname, '../../packaging/debian.sh');
  await must([script, 'download', 'trixie', goArchitecture, 'etcd-server'], {
    cwd: directory,
    timeoutMs: TIMEOUT_MS,
  });
  const archives = readdirSync(directory).filter((name) => name.endsWith('.deb'));
  await must(['dpkg-deb', '-x', ...archives, '.'], { cwd: directory });
  return join(directory, 'usr/bin/etcd');
}
