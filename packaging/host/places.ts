/**
 * The installation layout below `DESTDIR`: one directory per version, a link to the current one,
 * and the versions that are still running.
 */
import { existsSync, lstatSync, readdirSync, readlinkSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { options } from './options.ts';
import { defaultPrefix, installedPrefix, localUnits } from './prefix.ts';

export const destination = process.env.DESTDIR || '/';
export const prefix = options.prefix ?? installedPrefix(destination, import.meta.filename);
export const library = join(destination, prefix, 'lib/holdfast');
export const versions = join(library, 'versions');
/** A process resolves this link at startup, and then stays with that version's directory. */
export const current = join(library, 'current');
export const command = join(destination, prefix, 'bin/holdfast');
export const units = join(
  destination,
  prefix === defaultPrefix ? 'usr/lib/systemd/system' : localUnits,
);
export const unit = join(units, 'holdfast.service');

export interface Installed {
  readonly path: string;
  /** Processes that run it, and may need any of its files at any time. */
  readonly users: readonly number[];
}

export function installed(): readonly Installed[] {
  const programs = runningPrograms();
  return (existsSync(versions) ? readdirSync(versions) : []).map((name) => {
    const path = join(versions, name);
    const real = `${realpathSync(path)}/`;
    return { path, users: programs.filter((it) => it.path.startsWith(real)).map(({ pid }) => pid) };
  });
}

/** Each version brings its own Node, so that the program's path tells which one a process runs. */
function runningPrograms(): readonly { readonly pid: number; readonly path: string }[] {
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => {
      try {
        return [{ pid: Number(pid), path: readlinkSync(`/proc/${pid}/exe`) }];
      } catch {
        // The process has exited, or belongs to another user.
        return [];
      }
    });
}

/** Also true for a dangling symlink. */
export function isThere(path: string): boolean {
  return lstatSync(path, { throwIfNoEntry: false }) !== undefined;
}
