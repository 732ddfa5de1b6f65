/**
 * Decides when and where to compact the log. Each time that the applied entries reach half of the
 * `CompactionLimits`, it remembers the state as a checkpoint, and compacts up to the previous
 * checkpoint. The state is immutable, so a checkpoint costs only a reference. The newer entries
 * stay in the log, which lets a follower that is slightly behind catch up without a snapshot.
 */
import type { Entry, MemberConfig, Snapshot, SnapshotMeta } from '../../raft/types.ts';
import { encodeState } from '../state/codec.ts';
import type { ClusterState } from '../state/state.ts';

export interface CompactionLimits {
  /** The most applied entries to keep after the snapshot. */
  readonly maxEntries: number;
  /** The most bytes of payload that those entries may have in total. */
  readonly maxBytes: number;
}

/** Reading a log of this size at start takes well under 100 ms. */
export const defaultCompactionLimits: CompactionLimits = {
  maxEntries: 4096,
  maxBytes: 8 * 1024 * 1024,
};

interface Checkpoint {
  readonly meta: SnapshotMeta;
  readonly state: ClusterState;
}

export class Compaction {
  readonly #limits: CompactionLimits;
  #checkpoint: Checkpoint | null = null;
  #entries = 0;
  #bytes = 0;

  constructor(limits: CompactionLimits) {
    this.#limits = limits;
  }

  /** Counts an applied entry. Returns a snapshot when compaction is due. */
  applied(entry: Entry, config: MemberConfig, state: ClusterState): Snapshot | null {
    this.#entries += 1;
    this.#bytes += entry.data.length;
    const { maxEntries, maxBytes } = this.#limits;
    if (this.#entries < maxEntries / 2 && this.#bytes < maxBytes / 2) return null;
    const due = this.#checkpoint;
    this.restart();
    this.#checkpoint = { meta: { index: entry.index, term: entry.term, config }, state };
    return due === null ? null : { meta: due.meta, data: encodeState(due.state) };
  }

  /** Call when a snapshot from the leader has replaced the log. */
  restart(): void {
    this.#checkpoint = null;
    this.#entries = 0;
    this.#bytes = 0;
  }
}
