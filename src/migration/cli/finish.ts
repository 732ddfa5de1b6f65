/**
 * Implements `migrate finish`, after which a migration cannot be rolled back. It renames the files
 * of the tool that Holdfast has replaced, so that this old tool is not started again by mistake.
 */

import { existsSync, renameSync } from 'node:fs';
import { socketInodesOf, tcpSockets } from '../../linux/host/tcp-sockets.ts';
import type { BalancerProgram } from '../plan.ts';
import { type MigrationRecord, removeMigration } from '../record.ts';
import { hasTaken, type MigrationDeps, readStatus, refusal, serve } from './deps.ts';
import { finishInKubernetes } from './kubernetes/conclude.ts';
import { keptAs } from './services.ts';

export interface Finished {
  /** The new path of each file. */
  readonly kept: readonly { readonly from: string; readonly to: string }[];
}

/**
 * Checks whether HAProxy or nginx still serves anything besides the migrated frontends. If it does,
 * the migration record is updated so that `finish` leaves it running. The check looks at the
 * program's open sockets, because its configuration file is not enough. That file does not show
 * which addresses the clients of a wildcard listener use, what other configuration files contain,
 * or what has changed since `migrate run`.
 */
export async function withBalancersInUse(
  deps: MigrationDeps,
  record: MigrationRecord,
): Promise<MigrationRecord> {
  const { files, vips } = record;
  const migrated = (await readStatus(deps)).frontends.filter(({ address }) =>
    vips.includes(address),
  );
  const usesOf = (program: BalancerProgram): readonly string[] => {
    if (!files[program]) return [];
    const inodes = socketInodesOf(program);
    const sockets = tcpSockets().filter(({ inode }) => inodes.has(inode));
    const listening = new Set(sockets.filter((each) => each.isListening).map(({ port }) => port));
    const uses = sockets
      .filter(({ port }) => listening.has(port))
      .filter(({ address, port }) =>
        migrated.every((each) => each.port !== port || each.address !== (address ?? each.address)),
      )
      .map(({ address, port }) => `port ${port} of ${address ?? 'all addresses'}`);
    return [...new Set(uses)];
  };
  const [haproxy, nginx] = [usesOf('haproxy'), usesOf('nginx')];
  return {
    ...record,
    left: [...record.left, ...haproxy],
    leftWithNginx: [...(record.leftWithNginx ?? []), ...nginx],
    files: {
      ...files,
      ...(haproxy.length > 0 && { haproxy: null }),
      ...(nginx.length > 0 && { nginx: null }),
    },
  };
}

/** @param disable the command that keeps the old tool from starting at boot, if one is needed */
export async function finish(
  deps: MigrationDeps,
  record: MigrationRecord,
  disable: string | null,
): Promise<Finished> {
  const { paths, printLine } = deps;
  const status = await readStatus(deps);
  const isHeld = status.vips.every(({ holder }) => holder !== null);
  if (record.phase !== 'taken' || !isHeld || !hasTaken(status, record.vips)) {
    throw refusal(
      'Holdfast does not hold the VIP yet, or the old tool still runs here',
      'run `holdfast migrate run` first',
    );
  }
  await finishInKubernetes(deps, record);
  if (disable !== null) {
    printLine('disabling the old tool …');
    await serve(disable);
  }
  const { keepalived, haproxy, nginx = null, kubeVip } = record.files;
  const kept = [keepalived, haproxy, nginx, kubeVip].flatMap((from) => {
    if (from === null) return [];
    const usual = keptAs(from);
    // The file may have been renamed already, when the old tool was stopped.
    if (!existsSync(from)) return existsSync(usual) ? [{ from, to: usual }] : [];
    const to = existsSync(usual) ? freeName(usual) : usual;
    renameSync(from, to);
    return [{ from, to }];
  });
  removeMigration(paths);
  return { kept };
}

/** An unused name for a renamed file, so that an earlier copy is never overwritten. */
function freeName(path: string): string {
  let count = 2;
  while (existsSync(`${path}.${count}`)) count++;
  return `${path}.${count}`;
}
