/**
 * Produces a snapshot file, which contains the replicated state as text. The state comes from the
 * running agent, or from the disk while the agent is down.
 */
import { agentHints } from '../base/agent-hints.ts';
import { writeAtomically } from '../base/atomic-file.ts';
import { notWritable, OperatingError } from '../base/errors.ts';
import type { SavedSnapshot } from '../cluster/operations.ts';
import { encodeState } from '../cluster/state/codec.ts';
import { replay } from '../cluster/state/state-machine.ts';
import type { Paths } from '../config/paths.ts';
import { readOffline } from '../storage/read-offline.ts';
import { encodeSnapshotFile } from '../storage/snapshot-file.ts';

/**
 * The committed state of a stopped node.
 *
 * @throws OperatingError `nothing-known`, `agent-down`, and those of the data directory
 */
export async function savedAtRest(paths: Paths): Promise<SavedSnapshot> {
  const view = await readOffline(paths.raft);
  if (view.kind === 'locked') {
    throw new OperatingError({
      code: 'agent-down',
      message: 'the agent is running but does not answer',
      ...agentHints.readLog,
    });
  }
  const { snapshot, committed } = view;
  if (snapshot === undefined || snapshot.meta.index === 0) {
    throw new OperatingError({
      code: 'nothing-known',
      message: 'this node does not know the state of its cluster yet',
      hint: 'save it on another member',
    });
  }
  const { index, term } = committed.at(-1) ?? snapshot.meta;
  return { index, term, state: encodeState(replay(snapshot, committed)) };
}

/** Text of the file. */
export function snapshotText(saved: SavedSnapshot): string {
  return encodeSnapshotFile(saved);
}

/**
 * Writes the file atomically, readable only by its owner.
 *
 * @throws OperatingError `file-not-writable`
 */
export async function writeSnapshot(path: string, text: string): Promise<void> {
  try {
    await writeAtomically(path, text, { draft: `${path}.part` });
  } catch (cause) {
    const hint = 'give another path, or - for standard output';
    throw notWritable('file-not-writable', path, hint, cause);
  }
}
