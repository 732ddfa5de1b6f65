/**
 * Election timeouts, as pure functions. E is the time for which a follower promises not to vote
 * after a heartbeat. The timeout is E plus a random part of the jitter. A node that may not hold a
 * VIP waits E/2 longer, so that an eligible one campaigns first. A node with a higher priority uses
 * an earlier part of the jitter.
 */
import { type QuorumConfig, voteResult } from '../membership/quorum.ts';
import type { Millis, NodeId } from '../types.ts';

/** Priorities are clamped to this, so that they delay an election by at most the jitter. */
export const PRIORITY_LIMIT = 10;

/**
 * The longest random delay that a node adds when it knows from what time a campaign can succeed,
 * such as the end of the voters' promises. Several nodes may know the same time, and different
 * delays keep them from splitting the vote. A retry after a split vote uses `jitterMs` instead.
 */
export const RETRY_SPREAD_MS: Millis = 20;

export interface TimeoutInput {
  /** E of the last heartbeat, or the node's own before the first. */
  readonly promiseMs: Millis;
  readonly jitterMs: Millis;
  /** Uniform in [0, 1). */
  readonly draw: number;
  readonly eligible: boolean;
  /** 0 is normal, higher is preferred. */
  readonly priority: number;
}

/** How long a node waits for a heartbeat before it campaigns. */
export function electionTimeout(input: TimeoutInput): Millis {
  const preference =
    Math.min(Math.max(input.priority, -PRIORITY_LIMIT), PRIORITY_LIMIT) / PRIORITY_LIMIT;
  // `spread` is the random wait as a fraction of the jitter. It lies between 0 and 1 at normal
  // priority, between 0 and 0.5 at the highest, and between 1 and 2 at the lowest.
  const spread = preference > 0 ? input.draw * (1 - preference / 2) : input.draw - preference;
  const penalty = input.eligible ? 0 : input.promiseMs / 2;
  return input.promiseMs + spread * input.jitterMs + penalty;
}

/**
 * How long a candidate must wait until enough promises have expired for a quorum to vote for it.
 * Undefined if it would have no quorum even after all of them have expired. `owed` maps each voter
 * that refused because of a promise to the time that its promise still lasts.
 */
export function retryAfter(
  config: QuorumConfig,
  votes: ReadonlyMap<NodeId, boolean>,
  owed: ReadonlyMap<NodeId, Millis>,
): Millis | undefined {
  const expected = new Map(votes);
  const byTime = [...owed].sort(([, a], [, b]) => a - b);
  for (const [id, remaining] of byTime) {
    expected.set(id, true);
    if (voteResult(config, expected) === 'won') return remaining;
  }
  return undefined;
}
