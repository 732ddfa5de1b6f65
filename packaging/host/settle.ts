/**
 * The last step of an installation: puts the new version next to the old one, and updates the
 * links.
 *
 * An agent loads modules on demand and restarts its workers. A running version is therefore left
 * intact, and removed by the first installation that finds it unused.
 */
import { readFileSync } from 'node:fs';
import { mkdir, rename, rm, symlink } from 'node:fs/promises';
import { dirname, join, relative } from 'node:path';
import { command, current, installed, isThere, versions } from './places.ts';

/** Where an installation is prepared. */
export const fresh = join(versions, 'new');

/** Takes the program that is in {@link fresh}; returns where it is now. */
export async function settle(): Promise<string> {
  const home = join(versions, freeName(readFileSync(join(fresh, 'VERSION'), 'utf8').trim()));
  await rename(fresh, home);
  await link(current, home);
  await link(command, join(current, 'bin/holdfast'));
  return home;
}

/** Removes all other versions unless they are running. Returns whether any is. */
export async function removeFormer(home: string): Promise<boolean> {
  const former = installed().filter(({ path }) => path !== home);
  const unused = former.filter(({ users }) => users.length === 0);
  for (const { path } of unused) {
    await rm(path, { recursive: true, force: true });
  }
  return unused.length < former.length;
}

/** Shown after installing over a running agent. */
export const advice = `
An agent runs the former version, which stays until it has ended. Restart one host at a time, the
followers first and the holder of the address last (\`holdfast status\` names it):

  systemctl daemon-reload && holdfast restart

On worker hosts: systemctl daemon-reload && systemctl restart holdfast-local`;

/** An existing directory of this name may be in use, or damaged. */
function freeName(name: string): string {
  for (let copy = 1; ; copy++) {
    const candidate = copy === 1 ? name : `${name}.${copy}`;
    if (!isThere(join(versions, candidate))) return candidate;
  }
}

/** Atomically creates or replaces a symlink. */
async function link(path: string, target: string): Promise<void> {
  await mkdir(dirname(path), { recursive: true });
  await rm(`${path}.new`, { force: true });
  await symlink(relative(dirname(path), target), `${path}.new`);
  await rename(`${path}.new`, path);
}
