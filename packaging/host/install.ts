/**
 * Installs the program that contains this file, from an unpacked archive or from a native package's
 * directory. An upgrade replaces that directory file by file, so the program never runs from there.
 */
import { access, constants, copyFile, link, mkdir, readdir, rm } from 'node:fs/promises';
import { dirname, join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { placeFiles } from './files.ts';
import { options } from './options.ts';
import { command, destination, isThere, library, unit, units } from './places.ts';
import { restartAgent } from './restart.ts';
import { advice, fresh, removeFormer, settle } from './settle.ts';

const home = fileURLToPath(new URL('..', import.meta.url));
/** Packaged files belong to root, but any user may have unpacked an archive. */
const isPackaged = home.startsWith(join(library, '/'));

async function copyTree(from: string, to: string): Promise<void> {
  await rm(to, { recursive: true, force: true });
  await mkdir(to, { recursive: true, mode: 0o755 });
  const entries = await readdir(from, { recursive: true, withFileTypes: true });
  const pathOf = (entry: (typeof entries)[number]): string =>
    relative(from, join(entry.parentPath, entry.name));
  const folders = entries.filter((entry) => entry.isDirectory()).map(pathOf);
  for (const path of folders.sort()) await mkdir(join(to, path), { mode: 0o755 });
  for (const path of entries.filter((entry) => entry.isFile()).map(pathOf)) {
    // A hard link takes no disk space.
    await (isPackaged ? link : copyFile)(join(from, path), join(to, path)).catch(() =>
      copyFile(join(from, path), join(to, path)),
    );
  }
}

async function requireWritable(path: string, hint: string): Promise<void> {
  if (!isThere(path)) return requireWritable(dirname(path), hint);
  await access(path, constants.W_OK).catch(({ code }: NodeJS.ErrnoException) => {
    const why = code === 'EROFS' ? 'is read-only' : `is not writable (${code})`;
    console.error(`install: ${path} ${why}, so nothing was installed: ${hint}`);
    process.exit(1);
  });
}

if (process.getuid?.() !== 0 && destination === '/') {
  console.error('install: this needs root: run it with sudo');
  process.exit(1);
}
await requireWritable(library, 'choose another directory, for example `--prefix /opt`');
await requireWritable(units, 'run Holdfast as a static pod instead (`holdfast manifest pod`)');
process.umask(0o022);
await copyTree(home, fresh);
await placeFiles(fresh);
const version = await settle();
if (!isPackaged) console.log(`installed ${version} and ${unit}`);
const isOnPath = (process.env.PATH ?? '').split(':').includes(dirname(command));
if (options.prefix !== null && destination === '/' && !isOnPath) {
  console.log(`add ${dirname(command)} to PATH, or run ${command}`);
}
if (options.restart && !(await restartAgent())) process.exitCode = 1;
const isUsed = await removeFormer(version);
if (!options.restart && destination === '/' && isUsed) console.log(advice);
