/** The core's output. The caller must process its parts in the order given in rawnode.ts. */

import type { ReadState } from './log/readonly.ts';
import type { Message } from './message.ts';
import type { Entry, HardState, LeaseView, Snapshot } from './types.ts';

export interface Ready {
  /** To persist; absent if unchanged since the last Ready. */
  readonly hard?: HardState;
  /** To persist. Replaces the log from the first entry's index on. */
  readonly entries: readonly Entry[];
  /** To persist, and to restore the state machine from before any later entry is applied. */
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
  /** To apply in order, exactly once. Already durable on this node. */
  readonly committed: readonly Entry[];
  /** Reads that may be served once their index is applied. */
  readonly readStates: readonly ReadState[];
  /** Contexts of reads that failed because leadership was lost. */
  readonly failedReads: readonly number[];
  readonly lease: LeaseView;
}
