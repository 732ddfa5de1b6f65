/** Unpacks the data that released versions have stored. README.md describes an archive. */
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { type Release, releases } from '../lab/harness/released-build.ts';

/** The first release of each state format. */
export const sampledReleases: readonly Release[] = releases.filter(
  (release) => release === releases.find(({ format }) => format === release.format),
);

export const voterNames = ['n1', 'n2', 'n3'];

/** What the release itself printed with `-o json`, just before its agents stopped. */
export interface Printed {
  readonly recordedAt: string;
  readonly spec: { readonly spec: object };
  readonly members: { readonly members: readonly { readonly name: string; readonly id: string }[] };
  readonly tokens: { readonly tokens: readonly { readonly id: string }[] };
  /** The address that Kubernetes showed for each Service, by `NAMESPACE/NAME`. */
  readonly addresses: Readonly<Record<string, readonly string[]>>;
  /** The join token that `init` printed, and the hash of the CA. */
  readonly token: string;
  readonly caHash: string;
}

export interface Sample extends Printed {
  /** The path of the file that `snapshot save` wrote. */
  readonly backup: string;
  dataDir(name: string): string;
}

export function archiveOf(format: number): string {
  return fileURLToPath(new URL(`format-${format}.tar.gz`, import.meta.url));
}

/** Opening a data directory changes it, so every test unpacks a copy of its own. */
export function unpackSample(format: number, directory: string): Sample {
  execFileSync('tar', ['-xzf', archiveOf(format), '--no-same-owner', '-C', directory]);
  const printed = JSON.parse(readFileSync(join(directory, 'printed.json'), 'utf8')) as Printed;
  return {
    ...printed,
    backup: join(directory, 'backup.snap'),
    dataDir: (name) => join(directory, name, 'data'),
  };
}
