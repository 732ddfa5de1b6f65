/** A node's knowledge at one instant: all that the rest of the agent sees of Raft. */
import type { Millis } from '../base/clock.ts';
import type { LeaseView, NodeId, Role, Term } from '../raft/types.ts';
import type { Divergence } from './history/own-history.ts';
import { type ClusterState, memberById } from './state/state.ts';
import type { StateMachine } from './state/state-machine.ts';

export interface ClusterView {
  readonly selfId: NodeId;
  readonly role: Role;
  readonly term: Term;
  /** The leader, as far as this node knows. */
  readonly leader: NodeId | null;
  /** The replicated state up to `appliedIndex`. */
  readonly state: ClusterState;
  readonly lease: LeaseView;
  /**
   * On a leader, whether its lease is valid. On a follower, whether it has had a heartbeat within
   * the last `promiseMs`.
   */
  readonly quorum: boolean;
  readonly appliedIndex: number;
  /**
   * This node is leader and has applied an entry of the current term, which it must do before it
   * claims a VIP (rule R5 of docs/design/lease.md).
   */
  readonly ownTermApplied: boolean;
  /** This node was removed from the cluster. It must release all VIPs and stop. */
  readonly removed: boolean;
  /**
   * Set while this node's log may have diverged from the leader's, so that `state` may be wrong.
   */
  readonly divergence?: Divergence | undefined;
  /** The instant of this view, on the node's clock. */
  readonly atMs: Millis;
}

export interface ViewInputs {
  readonly selfId: NodeId;
  readonly lease: LeaseView;
  readonly machine: StateMachine;
  /**
   * Normally this is the state of `machine`. A different state is passed in two cases: after a peer
   * has told this node that it was removed, and while a speaker that has discarded its log fetches
   * it again.
   */
  readonly state: ClusterState;
  readonly divergence: Divergence | undefined;
  readonly leaderHeardAt: Millis;
  /** How long a follower promises not to vote after it has heard from the leader. */
  readonly promiseMs: Millis;
  readonly now: Millis;
}

export function viewOf(from: ViewInputs): ClusterView {
  const { selfId, lease, machine, state, divergence, leaderHeardAt, promiseMs, now } = from;
  const { role, term, deadline } = lease;
  const leader = divergence === 'excluded' ? null : lease.leader;
  const { appliedIndex, appliedTerm } = machine;
  const hearsLeader = leader !== null && now - leaderHeardAt <= promiseMs;
  return {
    selfId,
    role,
    term,
    leader,
    state,
    lease,
    appliedIndex,
    quorum: role === 'leader' ? deadline > now : hearsLeader,
    ownTermApplied: role === 'leader' && appliedTerm === term,
    removed: state.removedIds.includes(selfId),
    divergence,
    atMs: now,
  };
}

/**
 * A member that was offline when it was removed never receives the log entry of its removal, so a
 * peer tells it instead. This returns the state after that removal. It returns null if the notice
 * does not count: it must come from a voter, while this node has no quorum.
 */
export function stateAfterRemoval(view: ClusterView, noticeFrom: NodeId): ClusterState | null {
  const { state, selfId, quorum, removed } = view;
  if (quorum || removed || memberById(state, noticeFrom)?.joinsAs !== 'voter') return null;
  return { ...withoutMember(state, selfId), removedIds: [...state.removedIds, selfId] };
}

export function withoutMember(state: ClusterState, id: NodeId): ClusterState {
  return { ...state, members: state.members.filter((member) => member.id !== id) };
}

/** Whether the views are equal, ignoring times and the applied index. */
export function sameView(left: ClusterView, right: ClusterView): boolean {
  return (
    left.role === right.role &&
    left.term === right.term &&
    left.leader === right.leader &&
    left.state === right.state &&
    left.quorum === right.quorum &&
    left.ownTermApplied === right.ownTermApplied &&
    left.removed === right.removed &&
    left.divergence === right.divergence &&
    left.lease.released === right.lease.released &&
    left.lease.claimNotBefore === right.lease.claimNotBefore &&
    left.lease.deadline > 0 === right.lease.deadline > 0
  );
}
