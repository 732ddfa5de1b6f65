/**
 * Majority arithmetic for votes, log indices and heartbeat rounds. While several voters change, the
 * configuration is *joint* and has two halves: the new (`incoming`) and the old (`outgoing`)
 * voters. A quorum then needs a majority of each half.
 */
import type { Index, MemberConfig, NodeId } from '../types.ts';

/** `outgoing` is empty unless the configuration is joint. */
export interface QuorumConfig {
  readonly incoming: readonly NodeId[];
  readonly outgoing: readonly NodeId[];
}

export type VoteResult = 'won' | 'lost' | 'pending';

export function quorumConfig(config: MemberConfig): QuorumConfig {
  return { incoming: config.voters, outgoing: config.votersOutgoing };
}

/**
 * The largest index that a majority of each half has acknowledged; a voter missing from `acked`
 * counts as 0. An empty half yields Infinity, so that it never holds back the other.
 */
export function committedIndex(config: QuorumConfig, acked: ReadonlyMap<NodeId, Index>): Index {
  return committedIndexBy(config, (id) => acked.get(id) ?? 0);
}

/** {@link committedIndex} with the acknowledged index looked up by `ackedOf`. */
export function committedIndexBy(config: QuorumConfig, ackedOf: (id: NodeId) => Index): Index {
  return Math.min(majorityIndex(config.incoming, ackedOf), majorityIndex(config.outgoing, ackedOf));
}

/**
 * An election is won once a quorum has granted its vote. It is lost once so many voters have
 * refused that the remaining ones cannot form a quorum.
 */
export function voteResult(config: QuorumConfig, votes: ReadonlyMap<NodeId, boolean>): VoteResult {
  const isQuorum = (agrees: (id: NodeId) => boolean): boolean =>
    isMajority(config.incoming, agrees) && isMajority(config.outgoing, agrees);
  if (isQuorum((id) => votes.get(id) === true)) return 'won';
  return isQuorum((id) => votes.get(id) !== false) ? 'pending' : 'lost';
}

/** An empty set agrees to everything, so that it never blocks the other half of a joint quorum. */
function isMajority<T>(voters: readonly T[], agrees: (voter: T) => boolean): boolean {
  return voters.length === 0 || 2 * voters.filter(agrees).length > voters.length;
}

/** The highest index that a majority has reached. Quadratic, but there are only a few voters. */
function majorityIndex(voters: readonly NodeId[], ackedOf: (id: NodeId) => Index): Index {
  const acked = voters.map(ackedOf);
  let best = voters.length === 0 ? Number.POSITIVE_INFINITY : 0;
  for (const index of acked) {
    if (index > best && isMajority(acked, (other) => other >= index)) best = index;
  }
  return best;
}
