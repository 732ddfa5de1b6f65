/**
 * Verifies the files of a LevelDB store before it is opened. This is needed because LevelDB
 * silently accepts many kinds of corruption, and then deletes what it could not parse. What a crash
 * can leave behind is tolerated: incomplete files that the MANIFEST does not list yet, and a
 * truncated last write.
 *
 * Another process may be using the store during the check, as when `status` runs alongside an
 * agent. That process deletes files that it no longer needs, so a file that disappears during the
 * check is not corruption.
 */
import { readdir, readFile } from 'node:fs/promises';
import { errorCode } from '../base/errors.ts';
import { readManifest, type StoreFiles } from './manifest.ts';
import { readRecordLog } from './record-log.ts';
import { dataCorrupt } from './refusals.ts';
import { damagedBlock } from './table-check.ts';

/**
 * If a file that the MANIFEST lists is missing, another process may just have replaced it. So the
 * list is read up to this many times before the file counts as lost.
 */
const MAX_ATTEMPTS = 4;

/** @throws OperatingError `data-corrupt` */
export async function checkStore(storeDir: string): Promise<void> {
  const { tables } = await presentFiles(storeDir);
  for (const name of await readdir(storeDir)) {
    if (name.endsWith('.log')) await readRecords(storeDir, name);
  }
  for (const table of tables) {
    const name = tableName(table);
    const bytes = await readIfThere(`${storeDir}/${name}`);
    const damagedAt = bytes === null ? null : damagedBlock(bytes);
    if (damagedAt !== null) throw damaged(name, damagedAt);
  }
}

/** The files that the MANIFEST lists, after checking that all exist. */
async function presentFiles(storeDir: string): Promise<StoreFiles> {
  let missing: string | undefined;
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    const files = await namedFiles(storeDir);
    if (typeof files === 'string') {
      missing = files;
      continue;
    }
    const present = new Set(await readdir(storeDir));
    const named = [journalName(files.journal), ...[...files.tables].map(tableName)];
    missing = named.find((name) => !present.has(name));
    if (missing === undefined) return files;
  }
  throw dataCorrupt(`its file ${missing} is missing`);
}

/** Reads CURRENT and the MANIFEST. If one is missing, returns its name. */
async function namedFiles(storeDir: string): Promise<StoreFiles | string> {
  const current = await readIfThere(`${storeDir}/CURRENT`);
  if (current === null) return 'CURRENT';
  const name = /^(MANIFEST-\d+)\n$/.exec(new TextDecoder().decode(current))?.[1];
  if (name === undefined) throw dataCorrupt('its file CURRENT cannot be read');
  const records = await readRecords(storeDir, name);
  return records === null ? name : readManifest(records);
}

/** Null if the file does not exist. */
async function readRecords(storeDir: string, name: string): Promise<readonly Uint8Array[] | null> {
  const bytes = await readIfThere(`${storeDir}/${name}`);
  if (bytes === null) return null;
  const { records, damagedAt } = readRecordLog(bytes);
  if (damagedAt !== null) throw damaged(name, damagedAt);
  return records;
}

async function readIfThere(path: string): Promise<Uint8Array | null> {
  try {
    return await readFile(path);
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return null;
    throw error;
  }
}

function damaged(name: string, at: number): Error {
  return dataCorrupt(`its file ${name} is damaged at byte ${at}`);
}

function journalName(file: number): string {
  return `${String(file).padStart(6, '0')}.log`;
}

function tableName(file: number): string {
  return `${String(file).padStart(6, '0')}.ldb`;
}
