/**
 * Replaces a stopped node's entire log. It uses one batch, so a crash leaves either the complete
 * old log or the new one.
 */
import type { Clock } from '../base/clock.ts';
import type { HardState, Snapshot } from '../raft/types.ts';
import { openUnlocked, readStore, type StoreContents } from './log-storage.ts';
import { encodeHardState, encodeSnapshot, entryKey, hardKey, snapshotKey } from './records.ts';

/**
 * Replaces the whole log in `dir` with the snapshot that `renew` derives from it. The stored
 * `promiseMaxMs` is kept. Before it stopped, the node may have promised a leader not to vote for
 * another for that long, and it must still wait that out when it starts (rule R2 of
 * docs/design/lease.md).
 *
 * @throws OperatingError as `openLogStorage` does, and whatever `renew` throws. The log is then
 *   unchanged.
 */
export async function rewriteLog(
  dir: string,
  lockWait: { readonly clock: Clock; readonly maxMs: number },
  renew: (found: StoreContents) => Snapshot,
): Promise<void> {
  await using store = await openUnlocked(dir, lockWait);
  const found = await readStore(store);
  const snapshot = renew(found);
  const { index, term } = snapshot.meta;
  const { promiseMaxMs } = found.hard;
  const hard: HardState = { term, vote: null, commit: index, promiseMaxMs };
  const batch = store.batch();
  for (const entry of found.entries) batch.del(entryKey(entry.index));
  batch.put(snapshotKey, encodeSnapshot(snapshot));
  batch.put(hardKey, encodeHardState(hard, index));
  await batch.write({ sync: true });
}
