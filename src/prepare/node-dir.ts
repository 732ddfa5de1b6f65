/**
 * Manages the files of a *node*, which here means this host's member, during `init` and `join`. A
 * node exists once its identity file does, which is written last. While the files are being
 * written, a marker file named `preparing` exists. If the command is interrupted, that marker tells
 * the next attempt that no agent has used the files, so that it may overwrite them.
 */
import { mkdir, readdir, readFile, rename, rm, rmdir, stat, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { syncDirectory } from '../base/atomic-file.ts';
import type { Clock } from '../base/clock.ts';
import { errorCode, notWritable, OperatingError } from '../base/errors.ts';
import { dataDirSuffix } from '../cli-common/context.ts';
import { replay } from '../cluster/state/state-machine.ts';
import { dnsCacheFile, overridesFile } from '../config/address-files.ts';
import type { AgentConfig } from '../config/agent-config.ts';
import { readAgentConfigIfThere } from '../config/agent-file.ts';
import {
  createPermission,
  firstServerMark,
  migrationNote,
  type Paths,
  rejoinMark,
  unusedMark,
  vipSeenMark,
} from '../config/paths.ts';
import { programIdsPath } from '../linux/bpf/program-ids.ts';
import { unmanagedNotePath } from '../linux/host/unmanaged-vips.ts';
import { soleRecordPath } from '../linux/responder/sole-record.ts';
import { spreadMarkerPath } from '../linux/responder/spread-marker.ts';
import { writeWhole } from '../pki/files.ts';
import { asideFiles, hasDiverged } from '../storage/aside.ts';
import { readIdentity } from '../storage/data-dir.ts';
import { readOffline } from '../storage/read-offline.ts';

/**
 * The command and settings that created a node. Running the command again with different settings
 * is an error.
 */
export type Origin = Readonly<Record<string, string>>;

export interface ExistingNode {
  readonly config: AgentConfig;
  readonly origin: Origin;
}

const markerName = 'preparing';
const originName = 'origin.json';
const leftName = 'left';

/**
 * The existing node, or null if one can be created.
 *
 * @throws OperatingError `data-incomplete`, `data-foreign`, and those of the files that are read
 */
export async function existingNode(paths: Paths): Promise<ExistingNode | null> {
  const identity = await identityIfThere(paths);
  const config = await readAgentConfigIfThere(paths.config);
  if (identity === null) {
    const remains = await remainsOf(paths);
    if (remains === null || (await readRecord(join(paths.dataDir, markerName))) !== null)
      return null;
    throw incomplete(paths, `${remains} exists, but the Raft log is missing`);
  }
  if (config === null) throw incomplete(paths, `${paths.config} is missing`);
  if (config.cluster.id !== identity.clusterId || config.node.id !== identity.nodeId) {
    throw new OperatingError({
      code: 'data-foreign',
      message: `${paths.config} and ${paths.raft} belong to different nodes`,
      hint: 'restore matching files, or use another --data-dir',
    });
  }
  return { config, origin: (await readRecord(join(paths.dataDir, originName))) ?? {} };
}

/** Describes how two origins differ, for an error message. */
export function differences(before: Origin, now: Origin): string[] {
  if (before.command !== now.command) return [`it was made by ${before.command ?? 'hand'}`];
  const keys = [...new Set([...Object.keys(before), ...Object.keys(now)])].sort();
  return keys
    .filter((key) => before[key] !== now[key])
    .map((key) => `${key} was ${before[key] ?? 'unset'} and is now ${now[key] ?? 'unset'}`);
}

/** Creates the data directory, marks it as unfinished, and clears leftovers of other attempts. */
export async function beginNode(paths: Paths, origin: Origin): Promise<void> {
  const marker = join(paths.dataDir, markerName);
  const former = await readRecord(marker);
  // The files of an interrupted attempt are removed only if a different command wrote them. They
  // are kept for a repeat of the same command, because a repeated `join` must present the same key
  // as before. With a new key, the cluster would refuse the member's name as taken.
  if (former !== null && former.command !== origin.command) await removeAll(nodeFiles(paths));
  await writeInDataDir(paths, async () => {
    await writeFile(marker, JSON.stringify(origin), { mode: 0o600 });
    await writeFile(join(paths.dataDir, originName), JSON.stringify(origin), { mode: 0o600 });
  });
}

export function hasSeenVip(paths: Paths): Promise<boolean> {
  return isThere(vipSeenMark(paths));
}

/**
 * Records in a file that some host has answered for the VIP. That shows that a cluster exists, so
 * `bootstrap` never creates one on this host afterwards. The file survives a power cut. Only {@link
 * wipeNode} removes it.
 */
export async function noteVipSeen(paths: Paths): Promise<void> {
  if (await hasSeenVip(paths)) return;
  await writeInDataDir(paths, async () => writeWhole(vipSeenMark(paths), ''));
}

export function noteUnused(paths: Paths): Promise<void> {
  return writeInDataDir(paths, async () => writeWhole(unusedMark(paths), ''));
}

export async function hasCreatePermission(paths: Paths): Promise<boolean> {
  return (await stat(createPermission(paths)).catch(() => null))?.isFile() === true;
}

/**
 * Deletes the file with which the operator allows `bootstrap` to create a cluster once.
 * @throws OperatingError `data-not-writable` if the file cannot be deleted. That must not be
 *   ignored, because the file would later allow a second cluster to be created.
 */
export async function removeCreatePermission(paths: Paths): Promise<void> {
  if (!(await hasCreatePermission(paths))) return;
  const path = createPermission(paths);
  await rm(path, { force: true }).catch((cause: unknown) => {
    throw new OperatingError({
      code: 'data-not-writable',
      message: `${path} cannot be deleted (${errorCode(cause) ?? 'unknown error'})`,
      hint: 'delete it, so that this host cannot create a second cluster, and run the command again',
      cause,
    });
  });
}

async function writeInDataDir(paths: Paths, write: () => Promise<void>): Promise<void> {
  try {
    await makeFolder(paths.dataDir);
    await write();
  } catch (error) {
    const hint = 'run as root, or give another --data-dir';
    throw notWritable('data-not-writable', paths.dataDir, hint, error);
  }
}

/**
 * Marks the node as complete, after everything is written.
 *
 * @param awaitsFirstServer true if the cluster has not had a healthy API server yet. A file then
 *   tells the agent so, for its `status`.
 */
export async function finishNode(paths: Paths, awaitsFirstServer = false): Promise<void> {
  const mark = firstServerMark(paths);
  if (awaitsFirstServer) await writeFile(mark, '', { mode: 0o600 });
  else await rm(mark, { force: true });
  await rm(join(paths.dataDir, markerName), { force: true });
  // The rejoin file tells the agent of a removed voter to erase its Raft log at the next start and
  // to join again (see rejoin.ts). If the file stayed, or came back after a power cut, the agent
  // would erase the new log too. So the file is removed, and the directory is synced.
  await rm(rejoinMark(paths), { force: true });
  syncDirectory(paths.dataDir);
}

/**
 * Renames the Raft log's directory, and returns the new path, or null if there is no log. The
 * renamed log stays until `holdfast reset`.
 */
export async function setLogAside(paths: Paths, clock: Clock): Promise<string | null> {
  if (!(await isThere(paths.raft))) return null;
  const time = new Date(clock.wallNow()).toISOString().replaceAll(/[-:.]/g, '');
  const target = `${paths.raft}-${time}`;
  await rename(paths.raft, target);
  return target;
}

export async function wipeLogsSetAside({ raft }: Paths): Promise<string[]> {
  const names = await readdir(dirname(raft)).catch(() => []);
  const logs = names.filter((name) => /^raft-\d{8}T\d{9}Z$/.test(name));
  return removeAll(logs.map((name) => join(dirname(raft), name)));
}

/**
 * Renames the Raft log's directory if the log has diverged from the leader's, as after a member's
 * disk was restored. Such a log is kept because it may have the only copy of a change. Returns the
 * new path, or null if the log has not diverged.
 */
export async function setDivergedLogAside(paths: Paths, clock: Clock): Promise<string | null> {
  return hasDiverged(paths.raft) ? setLogAside(paths, clock) : null;
}

/** Removes the node's own files, and nothing else in their directories. */
export async function wipeNode(paths: Paths): Promise<string[]> {
  const removed = await removeAll([...nodeFiles(paths), vipSeenMark(paths)]);
  // Remove a `--data-dir` directory only if it is empty.
  if (paths.given !== null) await rmdir(paths.dataDir).catch(() => undefined);
  return removed;
}

function nodeFiles(paths: Paths): readonly string[] {
  const own = [paths.raft, paths.pki, paths.config, paths.socket, paths.events];
  for (const name of [originName, markerName, leftName, ...asideFiles])
    own.push(join(paths.dataDir, name));
  own.push(rejoinMark(paths), firstServerMark(paths), migrationNote(paths));
  own.push(dnsCacheFile(paths).path, overridesFile(paths).path);
  own.push(
    unmanagedNotePath(paths.dataDir),
    programIdsPath(paths.dataDir),
    spreadMarkerPath(paths.dataDir),
    soleRecordPath(paths.dataDir),
  );
  return own;
}

async function removeAll(files: readonly string[]): Promise<string[]> {
  const removed: string[] = [];
  for (const path of files) {
    const there = await isThere(path);
    await rm(path, { recursive: true, force: true });
    if (there) removed.push(path);
  }
  return removed;
}

export function leftMark(paths: Paths): string {
  return join(paths.dataDir, leftName);
}

/** Records that the node has left its cluster, if this data directory is that node's. */
export async function noteLeft(paths: Paths, nodeId: string): Promise<void> {
  const identity = await identityIfThere(paths).catch(() => null);
  if (identity?.nodeId !== nodeId) return;
  await writeFile(leftMark(paths), '', { mode: 0o600 });
}

/** Whether the local data shows that the node has left its cluster. */
export async function hasLeft(paths: Paths): Promise<boolean> {
  if ((await readRecord(leftMark(paths))) !== null) return true;
  try {
    const view = await readOffline(paths.raft);
    if (view.kind === 'locked' || view.snapshot === undefined) return false;
    return replay(view.snapshot, view.committed).removedIds.includes(view.identity.nodeId);
  } catch {
    return false;
  }
}

/**
 * Creates a directory and its parents. Node's recursive mkdir is avoided, because it loops forever
 * if the kernel keeps returning ENOENT, as it does under /proc.
 */
async function makeFolder(path: string): Promise<void> {
  const above = dirname(path);
  if ((await missingFor(path)) === null) return;
  if (above !== path && !(await isThere(above, true))) await makeFolder(above);
  const missing = await missingFor(path);
  if (missing !== null) throw missing;
}

/**
 * Creates a directory unless it exists, and returns null. If mkdir fails with ENOENT, as it does
 * when the parent is missing, that error is returned. Any other error is thrown.
 */
async function missingFor(path: string): Promise<unknown> {
  try {
    await mkdir(path, { mode: 0o700 });
    return null;
  } catch (error) {
    if (errorCode(error) === 'EEXIST' && (await stat(path)).isDirectory()) return null;
    if (errorCode(error) === 'ENOENT') return error;
    throw error;
  }
}

async function identityIfThere(paths: Paths) {
  try {
    return await readIdentity(paths.raft);
  } catch (error) {
    if (errorCode(error) === 'data-missing') return null;
    throw error;
  }
}

async function remainsOf(paths: Paths): Promise<string | null> {
  for (const path of [paths.pki, paths.raft, paths.config]) if (await isThere(path)) return path;
  return null;
}

/**
 * Whether a file or directory exists. By default, an empty directory does not count, because
 * systemd and configuration tools create those in advance.
 */
async function isThere(path: string, evenEmpty = false): Promise<boolean> {
  try {
    return (await readdir(path)).length > 0 || evenEmpty;
  } catch (error) {
    return errorCode(error) !== 'ENOENT';
  }
}

async function readRecord(path: string): Promise<Origin | null> {
  try {
    const parsed: unknown = JSON.parse(await readFile(path, 'utf8'));
    if (typeof parsed !== 'object' || parsed === null) return {};
    return Object.fromEntries(Object.entries(parsed).map(([key, value]) => [key, String(value)]));
  } catch (error) {
    // A file that exists but cannot be parsed, as after a crash, still counts as present.
    return errorCode(error) === 'ENOENT' ? null : {};
  }
}

function incomplete(paths: Paths, why: string): OperatingError {
  const reset = `holdfast reset --yes${dataDirSuffix(paths)}`;
  return new OperatingError({
    code: 'data-incomplete',
    message: `${paths.dataDir} contains incomplete node data: ${why}`,
    hint: `restore what is missing, or start over with \`${reset}\``,
  });
}
