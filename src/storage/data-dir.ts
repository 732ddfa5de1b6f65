/**
 * The directory with a node's durable state. `identity` names the node and can be read while an
 * agent runs. `log/` is the LevelDB store, which only one process can open.
 *
 * `identity` is written last, so a directory that has it is fully initialized.
 */

import { chmod, mkdir, readdir, readFile, rm } from 'node:fs/promises';
import { Level } from 'level';
import { writeAtomically } from '../base/atomic-file.ts';
import { errorCode, OperatingError } from '../base/errors.ts';
import { emptyHardState, type Snapshot } from '../raft/types.ts';
import {
  decodeIdentity,
  encodeHardState,
  encodeIdentity,
  encodeSnapshot,
  hardKey,
  type Identity,
  identityKey,
  snapshotKey,
} from './records.ts';
import { dataForeign, dataMissing, openFailure } from './refusals.ts';
import { checkStore } from './store-check.ts';

/** LevelDB with text keys and binary values. */
export type Store = Level<string, Uint8Array>;

function identityPath(dir: string): string {
  return `${dir}/identity`;
}

function storePath(dir: string): string {
  return `${dir}/log`;
}

/** Verifies and opens the LevelDB store of `dir`. Throws operating errors. */
export async function openStore(dir: string, createIfMissing: boolean): Promise<Store> {
  try {
    // Check the files before constructing the store. The constructor starts opening it, and LevelDB
    // then silently discards damaged data, which would hide the damage from the check.
    if (!createIfMissing) await checkStore(storePath(dir));
    const store: Store = new Level(storePath(dir), {
      keyEncoding: 'utf8',
      valueEncoding: 'view',
      createIfMissing,
      // Values are small, and not compressing them saves a millisecond on each write.
      compression: false,
      // The cache can be small, because everything is read only once, at the start.
      cacheSize: 256 * 1024,
      writeBufferSize: 1024 * 1024,
    });
    await store.open();
    return store;
  } catch (error) {
    throw openFailure(dir, error);
  }
}

/**
 * Creates the durable state of a new node.
 *
 * @param bootstrap the first snapshot of a new cluster. It is null for a joining node, which gets
 *   its snapshot from the leader.
 * @param owed a duration, for a host that was a voter before. It may have promised a leader not to
 *   vote for another for up to this long, and the new node must honor that promise. By default
 *   there is none.
 * @throws OperatingError data-exists, data-foreign, data-not-writable, data-unusable
 */
export async function createDataDir(
  dir: string,
  identity: Identity,
  bootstrap: Snapshot | null,
  owed: { readonly promiseMaxMs: number } = { promiseMaxMs: 0 },
): Promise<void> {
  if ((await readIdentityOrNull(dir)) !== null) {
    throw new OperatingError({
      code: 'data-exists',
      message: `there is a node in ${dir} already`,
      hint: 'empty it first with `holdfast reset`',
    });
  }
  try {
    await mkdir(dir, { recursive: true, mode: 0o700 });
    await chmod(dir, 0o700);
    await refuseForeignFiles(dir);
    // The directory has no `identity` file, so any store in it is left over from an interrupted
    // attempt to create it, and can be deleted.
    await rm(storePath(dir), { recursive: true, force: true });
    await mkdir(storePath(dir), { mode: 0o700 });
  } catch (error) {
    throw openFailure(dir, error);
  }
  const store = await openStore(dir, true);
  try {
    await store.batch(firstValues(identity, bootstrap, owed.promiseMaxMs), { sync: true });
  } finally {
    await store.close();
  }
  await writeAtomically(identityPath(dir), encodeIdentity(identity), { sync: 'directory' });
}

function firstValues(identity: Identity, bootstrap: Snapshot | null, promiseMaxMs: number) {
  const { index = 0, term = 0 } = bootstrap?.meta ?? {};
  const put = (key: string, value: Uint8Array) => ({ type: 'put' as const, key, value });
  return [
    put(identityKey, encodeIdentity(identity)),
    put(hardKey, encodeHardState({ ...emptyHardState, term, commit: index, promiseMaxMs }, index)),
    ...(bootstrap === null ? [] : [put(snapshotKey, encodeSnapshot(bootstrap))]),
  ];
}

async function refuseForeignFiles(dir: string): Promise<void> {
  const foreignFile = (await readdir(dir)).find(
    (name) => name !== 'log' && name !== 'identity.new',
  );
  if (foreignFile !== undefined) throw dataForeign(dir, `it holds ${foreignFile}`);
}

/**
 * The identity of the node that owns `dir`; works while an agent runs.
 *
 * @throws OperatingError data-missing, data-corrupt, data-newer, data-not-writable, data-unusable
 */
export async function readIdentity(dir: string): Promise<Identity> {
  const identity = await readIdentityOrNull(dir);
  if (identity === null) throw dataMissing(dir);
  return identity;
}

async function readIdentityOrNull(dir: string): Promise<Identity | null> {
  let bytes: Uint8Array;
  try {
    bytes = await readFile(identityPath(dir));
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return null;
    throw openFailure(dir, error);
  }
  return decodeIdentity(bytes);
}
