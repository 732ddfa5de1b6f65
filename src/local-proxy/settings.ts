/** The settings that `holdfast local join` writes for the listener: members, token and ports. */

import { mkdir, readFile, rm } from 'node:fs/promises';
import { dirname } from 'node:path';
import { writeAtomically } from '../base/atomic-file.ts';
import { errorCode, notWritable, OperatingError } from '../base/errors.ts';
import type { ApiServers } from '../cluster/api-servers.ts';
import type { LocalPaths } from '../config/paths.ts';
import { decodeText } from '../config/text.ts';
import { parseApiServers, parseLine } from '../rpc/discovery/protocol.ts';

export interface LocalSettings {
  /** `host:port` of the members that were named when this host joined. */
  readonly members: readonly string[];
  readonly token: string;
  readonly caHash: string;
  /** The VIP's ports that the local proxy serves, each under the same number on loopback. */
  readonly ports: readonly number[];
  /** Whether this host's connections to the VIP are also redirected to the local proxy. */
  readonly catchVip: boolean;
}

const again = 'recreate it with `holdfast local join`';

/** @throws OperatingError `not-prepared`, `file-unreadable`, `config-invalid` */
export async function readSettings(paths: LocalPaths): Promise<LocalSettings> {
  const path = paths.settings;
  const { members, token, caHash, ports, catchVip } = parseLine(await textOf(path)) ?? {};
  const problem =
    !isListOf('string', members) || members.length === 0
      ? '`members` must name one HOST:PORT or more'
      : typeof token !== 'string' || typeof caHash !== 'string'
        ? '`token` and `caHash` are required'
        : !isListOf('number', ports) || ports.length === 0
          ? '`ports` must name one port or more'
          : null;
  if (problem === null) {
    return { members, token, caHash, ports, catchVip: catchVip === true } as LocalSettings;
  }
  const message = `${path} is not valid: ${problem}`;
  throw new OperatingError({ code: 'config-invalid', message, hint: again });
}

async function textOf(path: string): Promise<string> {
  try {
    return decodeText(await readFile(path));
  } catch (cause) {
    const code = errorCode(cause);
    if (code === 'ENOENT') {
      throw new OperatingError({
        code: 'not-prepared',
        message: `no cluster is configured on this host: ${path} does not exist`,
        hint: 'run the command that `holdfast token create --local` prints on a member',
        cause,
      });
    }
    const message = `${path} cannot be read (${code ?? 'unknown error'})`;
    throw new OperatingError({ code: 'file-unreadable', message, hint: 'run this as root', cause });
  }
}

function isListOf(type: 'string' | 'number', value: unknown): value is readonly unknown[] {
  return Array.isArray(value) && value.every((each) => typeof each === type);
}

/** The cached server list; null if the file is missing or corrupt. */
export async function readServers(paths: LocalPaths): Promise<ApiServers | null> {
  try {
    return parseApiServers(parseLine(decodeText(await readFile(paths.servers))));
  } catch {
    return null;
  }
}

/** Filters a member's reply to the ports that this host serves. */
export function servedHere(servers: ApiServers, ports: readonly number[]): ApiServers {
  return { ...servers, ports: servers.ports.filter(({ port }) => ports.includes(port)) };
}

/** Atomically writes a file that only root can read. */
export async function writeWhole(path: string, value: unknown): Promise<void> {
  try {
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    await writeAtomically(path, `${JSON.stringify(value, null, 2)}\n`);
  } catch (cause) {
    const hint = 'run this as root, and check for free disk space';
    throw notWritable('file-not-writable', path, hint, cause);
  }
}

/** Deletes the files, and returns those that existed. */
export async function removeSettings(paths: LocalPaths): Promise<readonly string[]> {
  const removed: string[] = [];
  for (const path of [paths.settings, paths.servers]) {
    try {
      await rm(path);
      removed.push(path);
    } catch (error) {
      if (errorCode(error) !== 'ENOENT') throw error;
    }
  }
  return removed;
}
