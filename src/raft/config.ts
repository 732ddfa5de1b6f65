/** The core's configuration, and the results of its operations. */
import type { Extension } from './mandate.ts';
import type { Index, Millis, NodeId, Term, Timing } from './types.ts';

/** Sizes are bytes as `entryBytes` counts them. */
export interface RaftConfig {
  readonly id: NodeId;
  readonly timing: Timing;
  /**
   * The largest relative error in the rate of any member's monotonic clock, such as 0.01 for 1%.
   * The design documents call it ρ.
   */
  readonly clockDrift: number;
  /**
   * Limits the size of one append message, and of the committed entries that one `Ready` hands out.
   * A single entry may exceed it.
   */
  readonly maxMessageBytes: number;
  readonly maxInflightMessages: number;
  readonly maxInflightBytes: number;
  /** Limits the payload of unapplied proposals. Further proposals are refused. */
  readonly maxUncommittedBytes: number;
  /** 0 is the default. A higher priority gets an earlier election timeout. */
  readonly priority: number;
  /** Uniform in [0, 1). The core's only source of randomness. */
  readonly rng: () => number;
  /**
   * While the main thread is busy, a second thread (the standby thread) may extend this node's
   * lease, or its promise not to vote. This function returns how far it has done so. The core calls
   * it after each clock reading; see extension.ts.
   */
  readonly extension?: () => Extension | null;
}

export type ProposeRefusal =
  | 'not-leader'
  | 'transferring'
  | 'too-much-uncommitted'
  | 'conf-change-pending'
  /**
   * The leader has not committed an entry of its own term yet, so it cannot be sure that it knows
   * the current configuration.
   */
  | 'not-ready'
  | 'invalid-change';

export type ProposeResult =
  | { readonly ok: true; readonly index: Index; readonly term: Term }
  | {
      readonly ok: false;
      readonly reason: ProposeRefusal;
      /** The leader, as far as this node knows. */
      readonly leader: NodeId | null;
      readonly detail?: string;
    };

export type TransferResult =
  | { readonly ok: true }
  | {
      readonly ok: false;
      readonly reason: string;
      /**
       * Set if the transfer was refused because the target has not responded recently. Another try
       * may succeed once the target has acknowledged a heartbeat.
       */
      readonly isSilent?: true;
    };

export type ReadIndexResult =
  | { readonly ok: true }
  | { readonly ok: false; readonly reason: 'not-leader' | 'not-ready' };

/**
 * The target of a leadership transfer must have acknowledged a heartbeat within this many heartbeat
 * intervals (rule R8 in docs/design/lease.md).
 */
export const TRANSFER_RECENCY_ROUNDS = 2;

/** The time until the next heartbeat, once a quorum has acknowledged the last one. */
export function idleHeartbeatMs({ heartbeatMs, idleIntervalMs = heartbeatMs }: Timing): Millis {
  return idleIntervalMs;
}

/** The upper bound for `clockDrift`. Beyond it, the lease's arithmetic is not valid. */
export const CLOCK_DRIFT_LIMIT = 0.2;

/** How long to wait on this clock to be sure that `ms` have passed on any other member's clock. */
export function outlasting(ms: Millis, drift: number): Millis {
  return ms * (1 + 2 * drift);
}
