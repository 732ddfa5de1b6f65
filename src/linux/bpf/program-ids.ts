/**
 * Records the ids of the programs that agents attach, in the data directory. Without CAP_SYS_ADMIN
 * the kernel shows only the id of a TCX program, so a later agent or `cleanup` needs this file to
 * recognize one whose clsact filter has been deleted. The kernel does not reuse ids within a boot.
 */

import { appendFile } from 'node:fs/promises';
import { join } from 'node:path';
import { writeAtomicallySync } from '../../base/atomic-file.ts';
import { optionalText } from '../../base/optional-files.ts';
import { bootId } from '../host/sysctls.ts';
import { listLinks, NETLINK_ROUTE } from '../netlink/rtnetlink.ts';
import { NetlinkSocket } from '../netlink/socket.ts';
import { queryTcx, Tcx } from './syscall.ts';

const names = new Map<number, string>();
let record: ((id: number, name: string) => void) | null = null;

export function programIdsPath(dataDir: string): string {
  return join(dataDir, 'bpf-programs');
}

/** Loads the programs of earlier agents. */
export function loadProgramIds(dataDir: string): void {
  const boot = bootId();
  for (const line of optionalText(programIdsPath(dataDir))?.split('\n') ?? []) {
    const [, lineBoot, id, name] = /^(\S+) (\d{1,10}) (\w{1,15})$/.exec(line) ?? [];
    if (lineBoot === boot && name !== undefined) names.set(Number(id), name);
  }
}

/**
 * For the agent, which holds the namespace lock: loads the file, drops the programs that are no
 * longer attached, and records new ones from now on. Neither a full disk nor a kernel that refuses
 * bpf(2) may prevent fencing, so errors only go to `onError`.
 */
export function recordProgramIds(dataDir: string, onError: (error: unknown) => void): void {
  const [path, boot] = [programIdsPath(dataDir), bootId()];
  const lineOf = (id: number, name: string): string => `${boot} ${id} ${name}\n`;
  loadProgramIds(dataDir);
  try {
    const attached = names.size === 0 ? new Set<number>() : attachedIds();
    const kept = [...names].filter(([id]) => attached.has(id)).map((entry) => lineOf(...entry));
    writeAtomicallySync(path, kept.join(''), { sync: 'nothing' });
  } catch (error) {
    onError(error);
  }
  // The file is written in the background, so that a slow disk cannot delay this thread's renewal
  // of the lease.
  record = (id, name) => void appendFile(path, lineOf(id, name), { mode: 0o600 }).catch(onError);
}

export function noteProgram(id: number, name: string): void {
  names.set(id, name);
  record?.(id, name);
}

/** The name of a program of this process or an earlier agent; undefined for all others. */
export function recordedName(id: number): string | undefined {
  return names.get(id);
}

function attachedIds(): ReadonlySet<number> {
  using socket = new NetlinkSocket(NETLINK_ROUTE);
  return new Set(
    listLinks(socket).flatMap(({ index }) =>
      Object.values(Tcx).flatMap((hook) => queryTcx(index, hook)?.ids ?? []),
    ),
  );
}
