/** The core's output. The caller must process its parts in the order given in rawnode.ts. */

import type { ReadState } from './log/readonly.ts';
import type { Message } from './message.ts';
import type { Entry, HardState, LeaseView, Snapshot } from './types.ts';

export interface Ready {
  /** The hard state to write to disk. Absent if it is unchanged since the last Ready. */
  readonly hard?: HardState;
  /** The entries to write to disk. They replace the stored log from the first entry's index on. */
  readonly entries: readonly Entry[];
  /**
   * A snapshot to write to disk. The caller must also restore the state machine from it, before it
   * applies any later entry.
   */
  readonly snapshot?: Snapshot;
  /**
   * Whether the write of `hard`, `entries` and `snapshot` must be synced. A new commit index needs
   * a sync only if it commits a membership change.
   */
  readonly mustSync: boolean;
  /** May be sent at once. */
  readonly messages: readonly Message[];
  /** May be sent only after this Ready and all earlier ones are durable. */
  readonly afterAppend: readonly Message[];
  /** The entries to apply, in order and exactly once. They are already durable on this node. */
  readonly committed: readonly Entry[];
  /** Reads that may be served once their index is applied. */
  readonly readStates: readonly ReadState[];
  /** Contexts of reads that failed because leadership was lost. */
  readonly failedReads: readonly number[];
  readonly lease: LeaseView;
}
