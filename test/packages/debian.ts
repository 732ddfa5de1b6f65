/** Hosts of the lab that run a fresh Debian 12 with its own systemd, and packages to put there. */
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { root } from '../../packaging/bundle.ts';
import { deb, rpm, tarball } from '../../packaging/packages/formats.ts';
import { pack } from '../../packaging/packages/pack.ts';
import type { StatusDocument } from '../../src/cluster/status/document.ts';
import { Booted } from '../lab/harness/booted.ts';
import { until } from '../lab/harness/clock.ts';
import type { Host } from '../lab/harness/host.ts';
import type { Lab } from '../lab/harness/lab.ts';

export const architecture = process.arch === 'arm64' ? 'arm64' : 'x64';

/** All packages for this architecture, with fast compression. Built once for all tests. */
export const packages = join(root, '.cache/hosts/packages');

/** Packs what is built now. Tests of one run share it, so the run begins with this. */
export async function makePackages(target = packages): Promise<void> {
  // Packages of an earlier version would also match the tests' wildcards.
  rmSync(target, { recursive: true, force: true });
  await pack({ architecture, formats: [deb, rpm, tarball], target, quick: true });
}

export function bootAll(lab: Lab): Promise<readonly Booted[]> {
  return Promise.all(lab.hosts.map((host) => bootOne(host)));
}

/** @param system a root file system of packaging/setup.sh */
export function debianRoot(system = 'debian-12'): string {
  const debian = join(root, '.cache/hosts', system);
  if (!existsSync(debian)) throw new Error('no Debian to boot: run packaging/setup.sh hosts');
  return debian;
}

export async function bootOne(host: Host, system?: string): Promise<Booted> {
  return Booted.boot(host, { root: debianRoot(system), shared: packages });
}

export async function statusOn(host: Booted): Promise<StatusDocument> {
  return (await host.json(['holdfast', 'status'])) as StatusDocument;
}

/** Waits for this many voters and a VIP holder, and returns the holder's name. */
export async function holderAmong(hosts: readonly Booted[], voters: number): Promise<string> {
  let last: StatusDocument | undefined;
  return until(
    async () => {
      const seen = await Promise.all(hosts.map(statusOn));
      last = seen[0];
      const holders = new Set(seen.map(({ vips }) => vips[0]?.holder ?? null));
      const [holder] = holders;
      const settled = seen.every(
        ({ members }) =>
          members.filter(({ role, reachable }) => role === 'voter' && reachable !== false)
            .length === voters,
      );
      return settled && holders.size === 1 && holder !== null ? holder : undefined;
    },
    { everyMs: 200, what: `${voters} voters and a holder`, saw: () => last },
  );
}
