/**
 * `migrate finish`: there is no way back from here. The old tool's files leave their places, so
 * that nobody starts it again by mistake, and are kept under other names.
 */
import { existsSync, renameSync } from 'node:fs';
import { type MigrationRecord, removeMigration } from '../../config/migration-file.ts';
import { keptAs } from './services.ts';
import { hasTaken, look, type MigrationWorld, refusal, serve } from './world.ts';

export interface Finished {
  /** Where each file is kept now. */
  readonly kept: readonly { readonly from: string; readonly to: string }[];
}

/** @param disable keeps the old tool from being started with the host; null: nothing to run */
export async function finish(
  world: MigrationWorld,
  record: MigrationRecord,
  disable: string | null,
): Promise<Finished> {
  const { paths, say } = world;
  const status = await look(world);
  const isHeld = status.vips.every(({ holder }) => holder !== null);
  if (record.phase !== 'taken' || !isHeld || !hasTaken(status, record.vips)) {
    throw refusal(
      'Holdfast does not hold the VIP yet, or the old tool still runs here',
      'run `holdfast migrate run` first',
    );
  }
  if (disable !== null) {
    say('disabling the old tool …');
    await serve(disable);
  }
  const { keepalived, haproxy, kubeVip } = record.files;
  const kept = [keepalived, haproxy, kubeVip].flatMap((from) => {
    if (from === null) return [];
    const usual = keptAs(from);
    // Moved when the old tool was stopped.
    if (!existsSync(from)) return existsSync(usual) ? [{ from, to: usual }] : [];
    const to = existsSync(usual) ? freeName(usual) : usual;
    renameSync(from, to);
    return [{ from, to }];
  });
  removeMigration(paths);
  return { kept };
}

/** An earlier copy is never written over. */
function freeName(path: string): string {
  let count = 2;
  while (existsSync(`${path}.${count}`)) count++;
  return `${path}.${count}`;
}
