/** The ports, options and limits of a {@link ClusterNode}. */

import type { Clock, Millis } from '../../base/clock.ts';
import type { Logger } from '../../base/log.ts';
import type { Prng } from '../../base/prng.ts';
import type { Message } from '../../raft/message.ts';
import type { RawNodeConfig } from '../../raft/rawnode.ts';
import type { Index } from '../../raft/types.ts';
import type { OwnHistoryOptions } from '../history/own-history.ts';
import type { HoldDown } from '../membership/preferred-host.ts';
import type { Verdict } from '../operations.ts';
import type { LeaseSink, LogStorage, Transport } from '../ports.ts';
import type { ClusterState } from '../state/state.ts';
import type { TimingLimits } from '../timing/choice.ts';
import type { CompactionLimits } from './compaction.ts';

export const raftLimits = {
  maxMessageBytes: 256 * 1024,
  maxInflightMessages: 64,
  maxInflightBytes: 4 * 1024 * 1024,
  maxUncommittedBytes: 16 * 1024 * 1024,
} as const;

/**
 * While this many log writes are pending, new proposals wait, and later share one message and one
 * sync. The limit is two so that the next write can be prepared while the disk works on the first.
 */
export const MAX_PENDING_APPENDS = 2;

/** How long a caller waits for the quorum. */
export const PROPOSAL_TIMEOUT_MS: Millis = 5_000;
/** How long an operator's transfer waits for an unresponsive successor. */
export const SILENT_SUCCESSOR_MS: Millis = 2_000;
/** How long a stopping leader keeps voting, so that a successor can be elected (rule R8). */
export const STOP_TIMEOUT_MS: Millis = 1_000;
/**
 * After the election, how long the stopping leader stays as a follower, so that its successor can
 * commit its first entry.
 */
export const FIRST_COMMIT_TIMEOUT_MS: Millis = 200;
/** The interval of periodic checks: leader tasks, the disk and the peer list. */
export const SLOW_TICK_MS: Millis = 250;

export interface NodePorts {
  readonly clock: Clock;
  readonly storage: LogStorage;
  readonly transport: Transport;
  readonly sink: LeaseSink;
  readonly log: Logger;
  readonly rng: Prng;
  /** Calls back after pending socket input has been read. */
  readonly yieldToIo: (callback: () => void) => void;
  /** Called after each applied entry or snapshot, so that an observer can verify the state. */
  readonly onApplied?: (index: Index, state: ClusterState) => void;
  /** Called with each incoming message, after the core has stepped it. */
  readonly onMessage?: (message: Message) => void;
  /** Whether the other voters could do without this leader, after each has tested its disk. */
  readonly canStop?: () => Promise<Verdict>;
  /**
   * Called when this node stops taking part in Raft because its log has diverged from the leader's.
   * The agent must remember this, and pass the option `isExcluded` after a restart, so that the
   * node does not take part again.
   */
  readonly onExcluded?: () => void;
  readonly trace?: RawNodeConfig['trace'];
  /**
   * Called when the node has stopped because an invariant was broken, a write failed, or a log
   * entry was of an unknown kind.
   */
  readonly onFatal: (error: unknown) => void;
}

export interface NodeOptions extends OwnHistoryOptions {
  readonly timing?: TimingLimits;
  readonly compaction?: CompactionLimits;
  /** How long a preferred host must be eligible before it gets leadership back. */
  readonly holdDown?: HoldDown;
}
